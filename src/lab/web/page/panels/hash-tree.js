// Explains each level of the hash tree in the picture, and counts the hashes.

import { grouped, html, update } from "../dom.js";
import { hashWalk, slotsText } from "../hash-walk.js";
import { shownPanel } from "../parts.js";
import { prose } from "../prose.js";
import { subscribe } from "../store.js";

/** @param {import("../hash-walk.js").Walk} walk */
function draw({ nodes: [from, to], levels, records }) {
  const splits = levels.slice(1).map((ranges) => {
    const size = ranges[0].last_slot - ranges[0].first_slot + 1;
    const whole = { ...ranges[0], last_slot: ranges[ranges.length - 1].last_slot };
    return `${to} splits ${slotsText(whole)} into ${ranges.length} ${size > 1 ? `ranges of ${grouped(size)}` : "single slots"}.`;
  });
  const lines = [`${from} sends its root hash, which covers ${slotsText(levels[0][0])}.`, ...splits];
  if (records !== undefined)
    lines.push(`${from} sends one hash for each record in the slot that differs, here ${records}.`);
  return [
    lines.map((line) => html("p", {}, prose(line))),
    html("p", {}, html("b", {}, `Hashes compared: ${levels.flat().length + (records ?? 0)}`)),
    html(
      "p",
      { class: "muted" },
      "Ranges with the same records, or with none, have the same hash. A ? is a hash that was not sent.",
    ),
  ];
}

subscribe(() => {
  if (shownPanel() !== "hashes") return;
  const walk = hashWalk();
  update("hash-tree", walk, () =>
    walk ? draw(walk) : [html("p", { class: "muted" }, "The next comparison will appear here.")],
  );
});
