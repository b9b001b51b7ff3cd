// What each node holds of the followed key: its values and its version vector.

import { copies, valuesText } from "../copies.js";
import { abridged, svg, update } from "../dom.js";
import { state, subscribe } from "../store.js";
import { fits, vectorParts, vectorText } from "../vectors.js";
import { between } from "./geometry.js";
import { layout } from "./layout.js";

/** Longer texts do not fit next to a node. */
const [VALUE_CHARS_MAX, VECTOR_CHARS_MAX] = [16, 22];

/** @param {ReturnType<typeof copies>[number]} copy */
function drawCopy({ node, held, role }) {
  const { at, radius, isCrowded } = layout();
  const count = held?.siblings.length ?? 0;
  const values = held && count ? valuesText(held) : (held?.problem && "corrupt") || (held ? "empty" : "");
  const text = count > 1 && values.length > VALUE_CHARS_MAX ? `${count} siblings` : abridged(values, VALUE_CHARS_MAX);
  const vector =
    held && count && !isCrowded && fits(held.version_vector, VECTOR_CHARS_MAX) ? held.version_vector : null;
  const caption = role === "replica" && count ? "" : role === "handover" ? "old copy" : role;
  const lines = [caption, text, vector && vectorText(vector)].filter(Boolean);
  const width = 16 + Math.max(caption.length * 7.5, text.length * 10, vector ? vectorText(vector).length * 8.5 : 0);
  const height = 6 + 18 * lines.length;
  const { x, y } = at(node);
  const centre = isCrowded
    ? between({ x, y }, { x: 0, y: 0 }, 0.3)
    : { x: x * 1.1, y: y + (radius + 4 + height / 2) * (y < 1 ? -1 : 1) };
  let line = -lines.length / 2 - 0.5;
  const nextY = () => 18 * ++line;
  return svg(
    "g",
    {
      transform: `translate(${centre.x} ${centre.y})`,
      class: `copy ${role} ${count > 1 ? "siblings" : ""}`,
      "data-node": node,
    },
    svg("rect", { x: -width / 2, y: -height / 2, width, height, rx: 6 }),
    caption && svg("text", { y: nextY(), class: "caption" }, caption),
    text && svg("text", { y: nextY(), class: held?.siblings.some(({ value }) => value) ? "value" : "empty" }, text),
    vector && svg("text", { y: nextY(), class: "vector" }, vectorParts(vector, { inSvg: true, compares: true })),
  );
}

subscribe(() => {
  const { names } = layout();
  const shown = copies().filter(({ node }) => names.includes(node));
  update("key-marks", [names, state.key, shown, shown.map(({ held }) => held && vectorText(held.version_vector))], () =>
    shown.map(drawCopy),
  );
});
