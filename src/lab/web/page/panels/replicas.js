// Each node's siblings and version vector, and how the vectors compare.

import { changes, copies, difference, valueText } from "../copies.js";
import { headRow, html, input, listed, onSubmit, row, update } from "../dom.js";
import { shownPanel } from "../parts.js";
import { badge, prose, value } from "../prose.js";
import { follow, state, subscribe } from "../store.js";
import { ballotLines, dotTip, vectorParts, vectorText, writeText } from "../vectors.js";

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
      html("code", { class: "muted whole", "data-tip": dotTip(dot) }, ` (${writeText(dot)})`),
    ),
  );
}

function comparison() {
  if (copies().some(({ held }) => held?.promised)) {
    return "This key uses compare-and-set, so its copies are ordered by Paxos ballots instead of version vectors.";
  }
  const differing = difference();
  if (!differing?.other.version_vector.length) {
    return "A version vector counts the writes that each node has coordinated.";
  }
  const [one, other] = [differing.one, differing.other].map(({ version_vector }) => vectorText(version_vector));
  const [lead, lag] = [differing.lead, differing.lag].map((dots) => listed(dots.map(({ actor }) => actor)));
  const merge = differing.one.is_map || differing.other.is_map ? "combine their edits" : "keep the values of both";
  return lag
    ? `${one} and ${other} are concurrent: the first is ahead in ${lead}, the second in ${lag}. Repair will ${merge}.`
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
  if (shownPanel() !== "replicas") return;
  const shown = copies();
  update("copies", [shown, state.ballots, shown.map(({ held }) => held && vectorText(held.version_vector))], () => [
    headRow(["node", "value", "version vector"]),
    shown.map(({ node, role, held, owedTo }) =>
      row(
        [
          [badge(node), html("span", { class: role }, ` ${owedTo.length ? `hint for ${owedTo.join(", ")}` : role}`)],
          siblingsCell(held),
          held?.promised
            ? ballotLines(held).join(", ")
            : held?.siblings.length
              ? html("code", { class: "vector" }, vectorParts(held.version_vector, { compares: true }))
              : "",
        ],
        { "data-node": node },
      ),
    ),
  ]);
  update("comparison", comparison(), () => prose(comparison()));
  const lines = latestChanges();
  update("key-changes", lines, () => [
    lines.length > 0 && html("li", {}, html("b", {}, "Recent changes, newest first")),
    lines.map((line) => html("li", {}, line)),
  ]);
  input("follow").placeholder = state.key;
});

onSubmit("follow-form", () => {
  follow(input("follow").value);
  input("follow").value = "";
});
