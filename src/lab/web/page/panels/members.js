// The members table.

import { grouped, headRow, row, update } from "../dom.js";
import { placements, slotsOwned } from "../placement.js";
import { badge } from "../prose.js";
import { state, subscribe } from "../store.js";

/** @param {Member} node */
function remarks(node) {
  const outgoing = state.snapshot.faults.filter((link) => link.from === node.name);
  const faults = [...Map.groupBy(outgoing, (link) => link.text)];
  const offset = node.clock_offset_s;
  return [
    node.note,
    node.slots_refilling && `rebuilding ${grouped(node.slots_refilling)} slots`,
    offset && `clock ${grouped(Math.abs(offset))} s ${offset > 0 ? "ahead" : "behind"}`,
    ...faults.map(([text, links]) => `${text} to ${links.map((link) => link.to).join(", ")}`),
  ]
    .filter(Boolean)
    .join("; ");
}

subscribe(() => {
  const rows = state.snapshot.nodes.map((node) => [
    node.name,
    node.process,
    [...new Set(placements().map((placement) => grouped(slotsOwned(placement, node.name))))].join(" → "),
    node.keys === null ? "–" : grouped(node.keys),
    node.beliefs ? grouped(node.hints) : "–",
    String(node.ring_version || "–"),
    remarks(node),
  ]);
  update("members", rows, () => [
    headRow(["node", "process", "slots", "keys", "hints", "ring version", "faults"]),
    rows.map(([name, ...cells]) => row([badge(name), ...cells], { "data-node": name })),
  ]);
});
