// The sentence below the picture, which sums up the state of the followed key.

import { difference, replicas, responding, versions } from "../copies.js";
import { abridged, html, listed, update } from "../dom.js";
import { losses } from "../losses.js";
import { isRunning, sides } from "../network.js";
import { cursor } from "../playback.js";
import { prose, value } from "../prose.js";
import { followedKey, state, subscribe } from "../store.js";
import { ballotText } from "../vectors.js";

/** The snapshot of a live node may be this much older than the messages. */
const SNAPSHOT_AGE_MAX_US = 1e6;

/** Whether a write has been sent to a node, and is not lost. @param {string} node */
const awaitsWrite = (node) =>
  state.flights.some(({ to, fate, end, message }) => {
    if (to !== node || message.label !== "replicate" || fate === "lost") return false;
    const isRecent = state.source?.kind === "live" && Number(message.arrived_us) > state.nowUs - SNAPSHOT_AGE_MAX_US;
    return fate === "pending" || end > cursor.beat || isRecent;
  });

/** @param {string[]} nodes */
const areBehind = (nodes) => `${listed(nodes)} ${nodes.length > 1 ? "are" : "is"} behind`;

/** Describes a register whose replicas have accepted different ballots. */
function ballotSummary() {
  const accepted = responding().map(({ node, held }) => ({ node, ballot: held.accepted }));
  const highest = state.ballots.findLast((candidate) => accepted.some(({ ballot }) => ballot === candidate));
  const nodes = accepted.filter(({ ballot }) => ballot === highest).map(({ node }) => node);
  if (!highest || nodes.length === accepted.length) return null;
  const hasMajority = 2 * nodes.length > replicas().length;
  const who = `${listed(nodes.sort())} ${nodes.length > 1 ? "have" : "has"} accepted ballot ${ballotText(highest)}`;
  return hasMajority
    ? [`${who}. That is a majority, so its value is chosen.`, "good"]
    : [`Only ${who} so far.`, "warn"];
}

/** Describes replicas whose version vectors differ. */
function vectorSummary() {
  const differing = difference();
  if (!differing) return null;
  const { one, other, lag } = differing;
  if (lag.length) {
    return [`One version is on ${listed(one.nodes)}, another on ${listed(other.nodes)}. They are concurrent.`, "bad"];
  }
  if (!other.siblings.length && state.flights.some(({ message }) => message.label === "commit GC")) {
    return ["The replicas are removing the tombstone.", "muted"];
  }
  const [awaiting, behind] = [other.nodes.filter(awaitsWrite), other.nodes.filter((node) => !awaitsWrite(node))];
  if (!awaiting.length) return [`The replicas differ: ${areBehind(behind)}.`, "warn"];
  return [
    `The write is on its way to ${listed(awaiting)}${behind.length ? `, but not to ${listed(behind)}` : ""}.`,
    "muted",
  ];
}

/** Says which replicas are missing from the comparison, if any. */
function absences() {
  const all = replicas().map(({ node }) => node);
  const up = all.filter((node) => isRunning(node));
  if (up.length < all.length) {
    const isSplit = sides().filter((side) => up.some((node) => side.includes(node))).length > 1;
    const count = `${up.length} of ${all.length} replicas ${up.length === 1 ? "is" : "are"} up`;
    return `${count}${isSplit ? ", but a partition separates them" : ""}.`;
  }
  const unreadable = all.filter((name) => !responding().some(({ node }) => node === name));
  return unreadable.length ? `The key cannot be read on ${listed(unreadable)}.` : "";
}

/** Returns the sentence and its CSS class. */
function summary() {
  if (!followedKey()) {
    if (!state.snapshot.ring || state.source?.kind === "live" || state.source?.kind === "seed") return ["", "muted"];
    const isUsed = state.operations.some(({ key }) => key === state.key);
    return [isUsed ? "The picture has only a run's first 16 keys by name." : "No step has used this key.", "muted"];
  }
  const [differing, absent] = [
    replicas().some(({ held }) => held?.accepted) ? ballotSummary() : vectorSummary(),
    absences(),
  ];
  if (differing) return [`${differing[0]} ${absent}`.trim(), differing[1]];
  if (absent) return [absent, "warn"];
  const { nodes = [], siblings = [], is_map = false } = versions().at(0) ?? {};
  if (siblings.length > 1 && !is_map)
    return [`The replicas agree on ${siblings.length} siblings, one from each concurrent write.`, "good"];
  return siblings.length
    ? ["The replicas agree.", "good"]
    : [`The key has no value. Its replicas are ${listed(nodes)}.`, "muted"];
}

/** @param {ReturnType<typeof losses>[number]} loss */
const lossSentence = ({ value: text, nodes }) =>
  html(
    "span",
    { class: "bad" },
    html("b", {}, "Data loss: "),
    text === null ? "the delete" : value(abridged(text, 24)),
    prose(` was committed, but its last ${nodes.length > 1 ? "copies were" : "copy was"} on ${listed(nodes)}. `),
  );

subscribe(() => {
  const [[text, tone], lost] = [summary(), losses()];
  const isRepairDue =
    state.source?.kind === "live" && !state.snapshot.faults.length && tone !== "muted" && difference() !== undefined;
  const advice = isRepairDue ? " Repair takes up to half a minute." : "";
  update("key-state", [text, advice, lost], () => [
    lost.map(lossSentence),
    html("span", { class: tone }, prose(text)),
    advice,
  ]);
});
