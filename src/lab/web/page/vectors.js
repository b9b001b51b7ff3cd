// Version vectors in textbook form. Starling's entries are timestamps, which the lab numbers 1, 2, 3 per actor.
// The page numbers ballots in the same way.

import { html, svg } from "./dom.js";
import { followedKey, hue, state } from "./store.js";

/** The order of two dots of one actor. A missing entry comes first. @param {Dot} [one] @param {Dot} [other] */
const order = (one, other) => (one?.millis ?? 0) - (other?.millis ?? 0) || (one?.counter ?? 0) - (other?.counter ?? 0);

/** @param {Dot[]} vector @param {string} actor */
const entry = (vector, actor) => vector.find((dot) => dot.actor === actor);

/** @param {Dot[]} vector @param {Dot} dot */
export const covers = (vector, dot) => order(entry(vector, dot.actor), dot) >= 0;

/** @param {Dot} one @param {Dot} other */
export const isSameDot = (one, other) => one.actor === other.actor && order(one, other) === 0;

/** Whether a copy has seen a write, and no longer has its value. @param {Held} held @param {Dot} dot */
export const hasReplaced = ({ version_vector, siblings }, dot) =>
  covers(version_vector, dot) && !siblings.some((sibling) => isSameDot(sibling.dot, dot));

/** The entries in which one vector is ahead of another. @param {Dot[]} vector @param {Dot[]} other */
export const ahead = (vector, other) => vector.filter((dot) => !covers(other, dot));

/** @param {Dot} dot */
export const dotText = (dot) => `${dot.actor}: ${dot.number}`;

/** The colour of the node that coordinated a write. @param {Dot} dot */
export const dotHue = ({ actor }) => hue(actor.replace(/\.\d+$/, ""));

/** @param {Dot} dot */
export const writeText = (dot) => `write ${dot.number} of ${dot.actor}`;

/** @param {Dot[]} vector */
export const vectorText = (vector) => `{${vector.map(dotText).join(", ")}}`;

/** @param {string} ballot */
export const ballotText = (ballot) => `#${state.ballots.indexOf(ballot) + 1}`;

/** Every ballot that a source has shown, by key. @type {WeakMap<Source, Map<string, Set<string>>>} */
const knownBallots = new WeakMap();

/** @param {string} key */
function ballotsOf(key) {
  const source = /** @type {Source} */ (state.source);
  const sets = knownBallots.get(source) ?? new Map();
  const ballots = /** @type {Set<string>} */ (sets.get(key) ?? new Set());
  knownBallots.set(source, sets.set(key, ballots));
  return ballots;
}

/** Adds the ballots in these frames. @param {Frame[]} frames */
export function learn(frames) {
  for (const { name, held } of frames.flatMap(({ snapshot }) => snapshot.keys)) {
    for (const ballot of Object.values(held).flatMap((copy) => [copy?.promised, copy?.accepted])) {
      if (ballot) ballotsOf(name).add(ballot);
    }
  }
}

/** Discards the ballots, because the source has switched to another run. */
export function forget() {
  if (state.source) knownBallots.delete(state.source);
}

/** Adds the ballots of these messages, and returns all ballots of the followed key in ascending order. @param {Message[]} messages */
export function learnBallots(messages) {
  for (const { key, ballot } of messages) if (key && ballot) ballotsOf(key).add(ballot);
  return [...ballotsOf(state.key)].sort();
}

/** A register's Paxos state, or nothing for another kind of key. @param {Held} held */
export const ballotLines = ({ promised, accepted }) => [
  ...(accepted ? [`accepted ${ballotText(accepted)}`] : []),
  ...(promised && promised !== accepted ? [`promised ${ballotText(promised)}`] : []),
];

/** The time of day of a write. @param {Dot} dot */
export const timeText = ({ millis }) => new Date(millis).toISOString().slice(11, 19);

/** An actor that belongs to no known node, such as that of a Paxos ballot, is shown by its id. @param {Dot} dot */
export const isAnonymous = ({ actor }) => /^[0-9a-f]{6}$/.test(actor);

/** Whether a vector can be read at a glance, in this many characters. @param {Dot[]} vector @param {number} max */
export const fits = (vector, max) => !vector.some(isAnonymous) && vectorText(vector).length <= max;

/** @param {Dot} dot */
export function dotTip(dot) {
  const [node, start] = dot.actor.split(/\.(?=\d+$)/);
  const time = `${new Date(dot.millis).toISOString().slice(11, 23)}${dot.counter ? `+${dot.counter}` : ""} UTC`;
  if (isAnonymous(dot))
    return `A Paxos ballot, or a write of a node that has since restarted. Its timestamp is ${time}.`;
  const run = start ? ` in its run ${start} (a node gets a new entry at every start)` : "";
  return `Write ${dot.number} coordinated by ${node}${run}. Stored as the timestamp ${time}.`;
}

/** Whether some replica that has the key is behind in this entry. @param {Dot} dot */
function isDeciding(dot) {
  const copies = Object.values(followedKey()?.held ?? {});
  return copies.some((held) => held?.version_vector.length && !covers(held.version_vector, dot));
}

/**
 * Formats a vector for HTML or SVG. With `compares`, highlights the entries in which another copy is behind.
 * @param {Dot[]} vector @param {{ inSvg?: boolean, compares?: boolean }} options
 */
export function vectorParts(vector, { inSvg = false, compares = false } = {}) {
  const entries = vector.flatMap((dot, index) => {
    const isAhead = compares && isDeciding(dot);
    const tip = `${dotTip(dot)}${isAhead ? "\nHighlighted because another copy does not include this write." : ""}`;
    const attributes = { class: isAhead ? "entry ahead" : "entry", "data-tip": tip };
    return [index ? ", " : "", inSvg ? svg("tspan", attributes, dotText(dot)) : html("span", attributes, dotText(dot))];
  });
  return ["{", ...entries, "}"];
}
