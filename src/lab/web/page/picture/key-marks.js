// The cards that show what each node holds of the followed key.

import { svg, update } from "../dom.js";
import { hue, state, subscribe } from "../store.js";
import { vectorParts } from "../vectors.js";
import { arrangement } from "./arrangement.js";
import { LINE_HEIGHT } from "./copy-text.js";
import { between, distance, path } from "./geometry.js";
import { layout } from "./layout.js";

/** @param {ReturnType<typeof arrangement>["copies"][number]} card */
function drawCopy({ node, role, held, lines, width, height, box }) {
  const { at, radius } = layout();
  const texts = lines.map(({ kind, text }, index) =>
    svg(
      "text",
      { y: LINE_HEIGHT * (index + 0.5 - lines.length / 2), class: kind },
      held && kind === "vector" ? vectorParts(held.version_vector, { inSvg: true, compares: true }) : text,
    ),
  );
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
