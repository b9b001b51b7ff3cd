// The cards that show what each node holds of the followed key.

import { svg, update } from "../dom.js";
import { hue, state, subscribe } from "../store.js";
import { dotHue, dotText, dotTip, vectorParts } from "../vectors.js";
import { arrangement } from "./arrangement.js";
import { LINE_HEIGHT, tagWidth } from "./copy-text.js";
import { between, distance, path } from "./geometry.js";
import { layout } from "./layout.js";

/** The tag of a map's entry. @param {Dot} tag @param {number} right where its text ends @param {number} y */
const drawTag = (tag, right, y) =>
  svg(
    "g",
    { class: "tag", "--hue": dotHue(tag), "data-tip": dotTip(tag) },
    svg("path", { d: `M${right - 2} ${y}h${4 - tagWidth(tag)}`, class: "pill" }),
    svg("text", { x: right, y, "text-anchor": "end" }, dotText(tag)),
  );

/** @param {ReturnType<typeof arrangement>["copies"][number]} card */
function drawCopy({ node, role, held, lines, width, height, box }) {
  const { at, radius } = layout();
  const texts = lines.flatMap(({ kind, text, tag }, index) => {
    const y = LINE_HEIGHT * (index + 0.5 - lines.length / 2);
    if (tag) return [svg("text", { x: 8 - width / 2, y, class: kind }, text), drawTag(tag, width / 2 - 12, y)];
    const parts = held && kind === "vector" ? vectorParts(held.version_vector, { inSvg: true, compares: true }) : text;
    return svg("text", { y, class: kind }, parts);
  });
  const edge = between(at(node), box, radius / distance(at(node), box));
  return [
    svg("path", { d: path(edge, box), class: "stem", "--hue": hue(node) }),
    svg(
      "g",
      {
        transform: `translate(${box.x} ${box.y}) scale(${box.width / width})`,
        class: `copy ${role} ${held && !held.is_map && held.siblings.length > 1 ? "siblings" : ""}`,
        "data-node": node,
      },
      svg("rect", { x: -width / 2, y: -height / 2, width, height, rx: 6 }),
      texts,
    ),
  ];
}

subscribe(() => {
  const { copies } = arrangement();
  update("key-marks", [layout().names, state.key, copies], () => copies.map(drawCopy));
});
