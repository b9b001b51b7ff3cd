// The ring of slots, and the followed key's place on it. A slot's replicas do not follow from its position, so the
// ring has no nodes on it. It colours the slots of one node at a time, or those that a ring change moves.

import { svg, update } from "../dom.js";
import { shownPanel } from "../parts.js";
import { fingerprint, gainers, lastChange, nextReplicasOf, SLOTS } from "../placement.js";
import { followedKey, hue, state, subscribe } from "../store.js";
import { arrangement, route } from "./arrangement.js";
import { path, polar, trace } from "./geometry.js";
import { layout, RING_INNER, RING_OUTER } from "./layout.js";

/** The ring shows the first slot of each segment. */
export const SEGMENTS = 128;

const RADIUS = (RING_INNER + RING_OUTER) / 2;

const isInspected = () => shownPanel() === "ring";

/** The ring change to highlight: one in progress or, in the ring's panel, the last one. */
const shownChange = () => (isInspected() || state.snapshot.ring?.next !== null ? lastChange() : []);

function drawRing() {
  const [change, selected] = [shownChange(), state.selected.at(-1)];
  /** @param {number} segment */
  const colouredBy = (segment) => {
    const slot = (segment * SLOTS) / SEGMENTS;
    return selected ? nextReplicasOf(slot).find((name) => name === selected) : gainers(change, slot).at(0);
  };
  /** @param {number} segment */
  const arc = (segment) => path(...[0.08, 0.92].map((end) => polar((segment + end) / SEGMENTS, RADIUS)));
  return [...Map.groupBy(Array(SEGMENTS).keys(), colouredBy)].map(([name, segments]) =>
    svg("path", {
      d: segments.map(arc).join(""),
      class: name ? "band coloured" : "band",
      "--hue": name && hue(name),
      "stroke-width": RING_OUTER - RING_INNER,
    }),
  );
}

/** Draws the key on the ring and, while the ring's panel is open, a line to each replica. @param {Box & { text: string }} label */
function drawKey({ text, x, y, width }) {
  const slot = Number(followedKey()?.slot);
  const [point, replicas, { names }] = [polar(slot / SLOTS, RADIUS), nextReplicasOf(slot), layout()];
  const tip = `The ring has 16,384 slots. This key hashes to slot ${slot}, which is stored on ${replicas.join(", ")}.`;
  const spokes = replicas
    .filter((name) => isInspected() && names.includes(name))
    .map((name) => svg("path", { d: path(...trace(route(point, name).line)), class: "spoke", "--hue": hue(name) }));
  return [
    spokes,
    svg(
      "g",
      { "data-tip": tip, class: "pin" },
      svg("path", { d: path(point, { x, y }) }),
      svg("circle", { cx: point.x, cy: point.y, r: 6 }),
      svg("rect", { x: x - width / 2, y: y - 12, width, height: 24, rx: 12 }),
      svg("text", { x, y }, text),
    ),
  ];
}

subscribe(() => {
  const change = shownChange().map(({ members }) => members);
  const label = arrangement().texts.find(({ id }) => id === "key");
  update("ring", [fingerprint(), change, state.selected], drawRing);
  update("key-pin", [fingerprint(), layout().names, followedKey()?.slot, label], () => (label ? drawKey(label) : []));
});
