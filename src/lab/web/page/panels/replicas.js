// Each node's siblings and version vector, and how the vectors compare.

import { changes, copies, replicas, valueText } from "../copies.js";
import { headRow, html, input, listed, onSubmit, row, update } from "../dom.js";
import { badge, prose, value } from "../prose.js";
import { follow, followedKey, isExperiment, shownPanel, state, subscribe } from "../store.js";
import { ahead, dotText, dotTip, vectorParts, vectorText } from "../vectors.js";

const CHANGES_SHOWN = 4;

/** @param {Held | undefined} held */
function siblingsCell(held) {
  if (!held?.siblings.length) {
    return html("span", { class: "muted" }, held ? (held.problem ?? "no record") : "not responding");
  }
  return held.siblings.map(({ value: text, dot }) =>
    html(
      "div",
      {},
      text ? value(text) : html("em", {}, valueText(text)),
      html("code", { class: "muted whole", "data-tip": dotTip(dot) }, ` (${dotText(dot)})`),
    ),
  );
}

/** The replicas that respond, grouped by their version vector. */
function versions() {
  const known = replicas().flatMap(({ node, held }) => (held && !held.problem ? { node, held } : []));
  const groups = Map.groupBy(known, ({ held }) => JSON.stringify(held.version_vector));
  return [...groups.values()].map((group) => ({ nodes: group.map(({ node }) => node).sort(), ...group[0].held }));
}

/** Two different versions: a concurrent pair if there is one, and otherwise the newer and the older. */
function difference() {
  const all = versions();
  const pairs = all.flatMap((one) =>
    all.map((other) => ({ one, other, lead: ahead(one.version_vector, other.version_vector) })),
  );
  const compared = pairs
    .filter(({ lead }) => lead.length)
    .map((pair) => ({ ...pair, lag: ahead(pair.other.version_vector, pair.one.version_vector) }));
  return compared.find(({ lag }) => lag.length) ?? compared.at(0);
}

/** Summarises the state of the key in a sentence. Returns it and its CSS class. */
function summary() {
  if (!followedKey()) return [state.snapshot.ring && !isExperiment() ? "No step uses this key." : "", "muted"];
  const [all, differing] = [versions(), difference()];
  if (differing) {
    const [one, other] = [differing.one, differing.other].map(({ nodes }) => listed(nodes));
    if (differing.lag.length) return [`One version is on ${one}, another on ${other}. They are concurrent.`, "bad"];
    return [`The replicas differ: ${other} ${differing.other.nodes.length > 1 ? "are" : "is"} behind.`, "warn"];
  }
  const [responding, siblings] = [all[0]?.nodes.length ?? 0, all[0]?.siblings.length ?? 0];
  if (responding < replicas().length) return [`${responding} of ${replicas().length} replicas respond.`, "warn"];
  if (siblings > 1) return [`The replicas agree on ${siblings} siblings, one from each concurrent write.`, "good"];
  return siblings
    ? ["The replicas agree.", "good"]
    : [`The key has no value. Its replicas are ${listed(all[0]?.nodes ?? [])}.`, "muted"];
}

function comparison() {
  const differing = difference();
  if (!differing?.other.version_vector.length) {
    return "A version vector counts the writes that each node has coordinated. Starling really stores the time of the last such write; hover over an entry to see it.";
  }
  const [one, other] = [differing.one, differing.other].map(({ version_vector }) => vectorText(version_vector));
  const [lead, lag] = [differing.lead, differing.lag].map((dots) => listed(dots.map(({ actor }) => actor)));
  return lag
    ? `${one} and ${other} are concurrent: the first is ahead in ${lead}, the second in ${lag}. Repair will keep the values of both.`
    : `${one} dominates ${other}: it is ahead in ${lead}, and behind in no entry. Repair will bring the older copy up to date.`;
}

function latestChanges() {
  const lines = [];
  for (let index = state.history.length - 1; index > 0 && lines.length < CHANGES_SHOWN; index--) {
    lines.push(...changes(state.history[index - 1].snapshot, state.history[index].snapshot));
  }
  return lines.slice(0, CHANGES_SHOWN);
}

subscribe(() => {
  const [text, tone] = summary();
  const isRepairDue = state.source?.kind === "live" && !state.snapshot.faults.length && difference();
  const advice = isRepairDue ? " Repair takes up to half a minute." : "";
  update("key-state", [text, advice], () => [html("span", { class: tone }, prose(text)), advice]);
  if (shownPanel() !== "replicas") return;
  const shown = copies();
  update("copies", [shown, shown.map(({ held }) => held && vectorText(held.version_vector))], () => [
    headRow(["node", "value (which write made it)", "version vector"]),
    shown.map(({ node, role, held, owedTo }) =>
      row(
        [
          [badge(node), html("span", { class: role }, ` ${owedTo.length ? `hint for ${owedTo.join(", ")}` : role}`)],
          siblingsCell(held),
          held?.siblings.length
            ? html("code", { class: "vector" }, vectorParts(held.version_vector, { compares: true }))
            : "",
        ],
        { "data-node": node },
      ),
    ),
  ]);
  update("comparison", comparison(), () => prose(comparison()));
  const lines = latestChanges();
  update("key-changes", lines, () => lines.map((line) => html("li", {}, line)));
  input("follow").placeholder = state.key;
});

onSubmit("follow-form", () => {
  follow(input("follow").value);
  input("follow").value = "";
});
