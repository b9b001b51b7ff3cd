// The hash tree, which replaces the cluster while its panel is open. It grows as the replicas descend.

import { valuesText } from "../copies.js";
import { abridged, byId, svg, update } from "../dom.js";
import { hashWalk, slotsText } from "../hash-walk.js";
import { shownPanel } from "../parts.js";
import { followedKey, subscribe } from "../store.js";
import { narrow } from "./layout.js";

/** The size of an open range, which shows its slots and both hashes. */
const OPEN = { width: 168, height: 44 };
/** Four levels of ranges, and the record. */
const ROWS = 5;

const frame = () => (narrow.matches ? { width: 370, rowHeight: 74 } : { width: 660, rowHeight: 112 });

/** @param {number | undefined} hash */
const hashText = (hash) => hash?.toString(16).padStart(8, "0").slice(0, 4) ?? "?";

/** @param {string[]} nodes @param {string[]} texts @param {string} verdict */
const comparison = (nodes, texts, verdict) =>
  nodes.map((node, index) => `${node} ${texts[index]}`).join({ equal: " = ", differs: " ≠ " }[verdict] ?? " · ");

/**
 * A box with the edge from its parent. If it is narrow, its two lines are only a tooltip.
 * @param {Point & { width: number }} box @param {Point | undefined} parent
 * @param {string} kind @param {string[]} lines @param {string} [short] the text of a narrow box
 */
function drawBox({ x, y, width }, parent, kind, lines, short) {
  const half = OPEN.height / 2;
  const bend = ((parent?.y ?? y) + y) / 2;
  return svg(
    "g",
    { class: kind, "data-tip": lines.join("\n") },
    parent && svg("path", { d: `M${parent.x} ${parent.y + half}C${parent.x} ${bend} ${x} ${bend} ${x} ${y - half}` }),
    svg("rect", { x: x - width / 2 + 1, y: y - half, width: width - 2, height: OPEN.height, rx: 3 }),
    width >= OPEN.width
      ? [svg("text", { x, y: y - 10 }, lines[0]), svg("text", { x, y: y + 10, class: "hash" }, lines[1])]
      : width > 13 && svg("text", { transform: `translate(${x} ${y}) rotate(-90)`, class: "small" }, short),
  );
}

/** The followed key's record on both replicas. @param {string[]} nodes @param {Key} key @param {Point} parent */
function drawRecord(nodes, key, parent) {
  const copies = nodes.map((node) => key.held[node]);
  const verdict = JSON.stringify(copies[0]) === JSON.stringify(copies[1]) ? "equal" : "differs";
  const values = copies.map((held) => abridged((held && valuesText(held)) || "nothing", 8));
  const box = { x: frame().width / 2, y: parent.y + frame().rowHeight, width: 1.4 * OPEN.width };
  return drawBox(box, parent, `record ${verdict}`, [
    `key ${abridged(key.name, 12)}${verdict === "equal" ? ", now in sync" : ""}`,
    comparison(nodes, values, verdict),
  ]);
}

/** @param {import("../hash-walk.js").Walk} walk @param {Key} key */
function drawTree({ nodes, levels, records }, key) {
  const { width, rowHeight } = frame();
  /** @type {Point[]} */
  const opened = [];
  const boxes = levels.flatMap((ranges, depth) => {
    const open = ranges.find(
      ({ first_slot, last_slot, verdict }) =>
        !depth || (verdict === "differs" && first_slot <= key.slot && key.slot <= last_slot),
    );
    const closedWidth = open ? (width - OPEN.width) / (ranges.length - 1) : width / ranges.length;
    let left = depth ? 0 : (width - OPEN.width) / 2;
    return ranges.map((range) => {
      const size = range === open ? OPEN.width : closedWidth;
      const box = { x: left + size / 2, y: depth * rowHeight, width: size };
      left += size;
      if (range === open) opened[depth] = box;
      const hashes = range.hashes.map(hashText);
      const lines = [depth ? slotsText(range) : "root: all slots", comparison(nodes, hashes, range.verdict)];
      return drawBox(box, opened[depth - 1], `range ${range.verdict}`, lines, hashes[1]);
    });
  });
  const leaf = opened.at(levels.length - 1);
  return [boxes, leaf && records !== undefined && drawRecord(nodes, key, leaf)];
}

subscribe(() => {
  const [walk, key, { width, rowHeight }] = [shownPanel() === "hashes" && hashWalk(), followedKey(), frame()];
  // Equal roots end the walk at once, so the cluster stays in view below them.
  const hasDescent = walk && walk.levels.length > 1;
  byId("tree").toggleAttribute("hidden", !walk || !key);
  byId("cluster").toggleAttribute("hidden", Boolean(hasDescent && key));
  if (!walk || !key) return;
  byId("tree").setAttribute("viewBox", `-4 -30 ${width + 8} ${60 + (hasDescent ? (ROWS - 1) * rowHeight : 0)}`);
  update("tree", [walk, key, width], () => drawTree(walk, key));
});
