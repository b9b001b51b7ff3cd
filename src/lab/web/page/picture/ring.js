// The ring of slots, with one band per replica, and the followed key's place on it.

import { abridged, byId, svg, update } from "../dom.js";
import { fingerprint, gainers, lastChange, nextOwners, SLOTS } from "../placement.js";
import { followedKey, hue, shownPanel, state, subscribe } from "../store.js";
import { path, polar } from "./geometry.js";
import { layout, RING_INNER, RING_OUTER } from "./layout.js";

/** The ring shows the first slot of each segment. */
export const SEGMENTS = 128;

const isInspected = () => shownPanel() === "ring" && !state.isWelcome;

/** The ring change to highlight: one in progress or, in the ring's panel, the last one. */
const shownChange = () => (isInspected() || state.snapshot.ring?.next !== null ? lastChange() : []);

function drawRing() {
  const change = shownChange();
  /** @type {Map<string, string>} */
  const paths = new Map();
  const width = (RING_OUTER - RING_INNER) / nextOwners(0).length;
  for (let segment = 0; segment < SEGMENTS; segment++) {
    const slot = (segment * SLOTS) / SEGMENTS;
    nextOwners(slot).forEach((name, rank) => {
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

/** A line that bends towards the centre, so that it passes between the other nodes. @param {Point} from @param {Point} to */
const curve = (from, to) => `M${from.x} ${from.y}Q${(from.x + to.x) / 8} ${(from.y + to.y) / 8} ${to.x} ${to.y}`;

/** Draws the key on the ring and, while the ring is inspected, lines to its replicas. */
function drawKey() {
  const key = followedKey();
  if (!key) return [];
  const { at, names } = layout();
  const [point, text] = [polar(key.slot / SLOTS, (RING_INNER + RING_OUTER) / 2), abridged(key.name, 8)];
  const width = 10 * [...text].length + 18;
  const owners = nextOwners(key.slot).filter((name) => names.includes(name));
  const tip = `The ring has 16,384 slots, coloured by their replicas. This key hashes to slot ${key.slot}, which is stored on ${owners.join(", ")}.`;
  return [
    ...(isInspected() || state.isWelcome ? owners : []).map((name) =>
      svg("path", { d: curve(point, at(name)), class: "key-line", "--hue": hue(name) }),
    ),
    svg(
      "g",
      { transform: `translate(${point.x} ${point.y})`, "data-tip": tip, class: "pin" },
      svg("rect", { x: -width / 2, y: -14, width, height: 28, rx: 14 }),
      svg("text", {}, text),
    ),
  ];
}

subscribe(() => {
  const change = shownChange().map(({ members }) => members);
  byId("ring").classList.toggle("contrast", change.length > 0 || state.selected.length > 0);
  update("ring", [fingerprint(), change, state.selected, isInspected()], drawRing);
  update(
    "key-lines",
    [fingerprint(), layout().names, state.key, followedKey()?.slot, isInspected(), state.isWelcome],
    drawKey,
  );
});
