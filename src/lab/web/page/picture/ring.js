// The ring of slots, with one band per replica, and the followed key's place on it.

import { abridged, byId, svg, update } from "../dom.js";
import { fingerprint, gainers, lastChange, nextReplicasOf, SLOTS } from "../placement.js";
import { followedKey, hue, shownPanel, state, subscribe } from "../store.js";
import { path, polar } from "./geometry.js";
import { RING_INNER, RING_OUTER } from "./layout.js";

/** The ring shows the first slot of each segment. */
export const SEGMENTS = 128;

const isInspected = () => shownPanel() === "ring" && !state.isWelcome;

/** The ring change to highlight: one in progress or, in the ring's panel, the last one. */
const shownChange = () => (isInspected() || state.snapshot.ring?.next !== null ? lastChange() : []);

function drawRing() {
  const change = shownChange();
  /** @type {Map<string, string>} */
  const paths = new Map();
  const width = (RING_OUTER - RING_INNER) / nextReplicasOf(0).length;
  for (let segment = 0; segment < SEGMENTS; segment++) {
    const slot = (segment * SLOTS) / SEGMENTS;
    nextReplicasOf(slot).forEach((name, rank) => {
      const isStrong = state.selected.length
        ? state.selected.includes(name)
        : change.length
          ? gainers(change, slot).includes(name)
          : isInspected();
      const ends = [segment, segment + 1].map((end) => polar(end / SEGMENTS, RING_OUTER - (rank + 0.5) * width));
      const group = JSON.stringify([name, isStrong]);
      paths.set(group, (paths.get(group) ?? "") + path(...ends));
    });
  }
  return [...paths].map(([group, d]) => {
    const [name, isStrong] = JSON.parse(group);
    return svg("path", { d, "--hue": hue(name), "stroke-width": width - 1, class: isStrong ? "band strong" : "band" });
  });
}

/** Draws the key on the ring, followed by its replicas. */
function drawKey() {
  const key = followedKey();
  if (!key) return [];
  const [turn, radius] = [key.slot / SLOTS, (RING_INNER + RING_OUTER) / 2];
  const [point, text] = [polar(turn, radius), abridged(key.name, 5)];
  const width = 10 * [...text].length + 14;
  const replicas = nextReplicasOf(key.slot);
  const tip = `The ring has 16,384 slots, coloured by their replicas. This key hashes to slot ${key.slot}, which is stored on ${replicas.join(", ")}.`;
  // The label covers more of the ring at the top and bottom than at the sides.
  const covered = 14 + (width / 2 - 14) * Math.abs(Math.cos(2 * Math.PI * turn));
  const replica = (/** @type {string} */ name, /** @type {number} */ rank) => {
    const { x, y } = polar(turn + (covered + 16 + 28 * rank) / (2 * Math.PI * radius), radius);
    return svg(
      "g",
      { class: "key-replica", "--hue": hue(name) },
      svg("circle", { cx: x, cy: y, r: 14 }),
      svg("text", { x, y }, abridged(name, 3)),
    );
  };
  return [
    svg(
      "g",
      { "data-tip": tip, class: "pin" },
      svg("rect", { x: point.x - width / 2, y: point.y - 14, width, height: 28, rx: 14 }),
      svg("text", point, text),
      replicas.map(replica),
    ),
  ];
}

subscribe(() => {
  const change = shownChange().map(({ members }) => members);
  byId("ring").classList.toggle("contrast", change.length > 0 || state.selected.length > 0);
  update("ring", [fingerprint(), change, state.selected, isInspected()], drawRing);
  update("key-pin", [fingerprint(), state.key, followedKey()?.slot], drawKey);
});
