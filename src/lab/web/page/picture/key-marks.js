// What each node holds of the followed key: its values and its version vector.

import { copies, valuesText, valueText } from "../copies.js";
import { abridged, svg, update } from "../dom.js";
import { followedKey, state, subscribe } from "../store.js";
import { fits, vectorParts, vectorText } from "../vectors.js";
import { between } from "./geometry.js";
import { canvas, layout } from "./layout.js";

/** Longer texts do not fit next to a node. */
const [VALUE_CHARS_MAX, VECTOR_CHARS_MAX] = [18, 23];
const LINE_HEIGHT = 18;

/** @param {Held} held */
function summary(held) {
  const count = held.siblings.length;
  if (!count) return held.problem ? "unreadable" : "empty";
  if (valuesText(held).length <= VALUE_CHARS_MAX) return valuesText(held);
  if (count > 3) return `${count} siblings`;
  return held.siblings
    .map(({ value }) => abridged(valueText(value), Math.floor(VALUE_CHARS_MAX / count) - 1))
    .join(" | ");
}

/** The copy that a node had when it last responded. @param {string} node */
function lastSeen(node) {
  const frame = state.history.findLast(({ snapshot }) => followedKey(snapshot)?.held[node]);
  return frame && followedKey(frame.snapshot)?.held[node];
}

/** @param {ReturnType<typeof copies>[number]} copy */
function drawCopy({ node, held: current, role }) {
  const { at, radius, isCrowded } = layout();
  const held = current ?? lastSeen(node);
  const count = held?.siblings.length ?? 0;
  const text = held ? summary(held) : "";
  const vector =
    current && count && !isCrowded && fits(current.version_vector, VECTOR_CHARS_MAX) ? current.version_vector : null;
  const caption =
    !current && count ? "last seen" : role === "replica" && count ? "" : role === "handover" ? "old copy" : role;
  const lines = [caption, text, vector].filter(Boolean).length;
  const width = 16 + Math.max(caption.length * 7.5, text.length * 10, vector ? vectorText(vector).length * 8.5 : 0);
  const [height, zoom] = [6 + LINE_HEIGHT * lines, isCrowded ? 1 : Math.min(canvas().zoom, Math.max(1, 195 / width))];
  const { x, y } = at(node);
  const centre = isCrowded
    ? between({ x, y }, { x: 0, y: 0 }, 0.3)
    : { x: x * 1.1, y: y + (radius + 4 + (zoom * height) / 2) * (y < 1 ? -1 : 1) };
  let line = -lines / 2 - 0.5;
  const nextY = () => LINE_HEIGHT * ++line;
  const hasValue = current?.siblings.some(({ value }) => value);
  return svg(
    "g",
    {
      transform: `translate(${centre.x} ${centre.y}) scale(${zoom})`,
      class: `copy ${role} ${count > 1 ? "siblings" : ""}`,
      "data-node": node,
    },
    svg("rect", { x: -width / 2, y: -height / 2, width, height, rx: 6 }),
    caption && svg("text", { y: nextY(), class: "caption" }, caption),
    text && svg("text", { y: nextY(), class: hasValue ? "value" : "empty" }, text),
    vector && svg("text", { y: nextY(), class: "vector" }, vectorParts(vector, { inSvg: true, compares: true })),
  );
}

subscribe(() => {
  const { names } = layout();
  const shown = copies().filter(({ node }) => names.includes(node));
  const texts = shown.map(({ node, held }) => (held ? vectorText(held.version_vector) : lastSeen(node)));
  update("key-marks", [names, state.key, shown, texts, canvas()], () => shown.map(drawCopy));
});
