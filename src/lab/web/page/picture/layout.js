// The fixed parts of the picture. The nodes sit on a circle inside the ring, and the clients in the corners.

import { change, members, state } from "../store.js";
import { polar } from "./geometry.js";

export const [RING_INNER, RING_OUTER] = [254, 270];
export const CARD = { width: 164, height: 66 };

/** Up to this many faults, counting each direction, a link has a label and stays uncovered. */
export const LABELLED_FAULTS_MAX = 6;

/** Above this many nodes, the picture omits details. */
const DETAILED_MAX = 9;

export const narrow = matchMedia("(width < 600px)");

/** Half the picture's width and height, and how much its labels are enlarged. A phone gets a taller picture. */
export const canvas = () => (narrow.matches ? { x: 290, y: 352, zoom: 1.4 } : { x: 340, y: 290, zoom: 1 });

narrow.addEventListener("change", () => change({}));

export function corners() {
  const { x, y, zoom } = canvas();
  const corner = { x: x - 2 - (zoom * CARD.width) / 2, y: y - 2 - (zoom * CARD.height) / 2 };
  return [-1, 1].flatMap((down) => [-1, 1].map((right) => ({ x: right * corner.x, y: down * corner.y })));
}

export function layout() {
  /** The nodes of a zone sit next to each other. @param {string} name */
  const zoneOf = (name) => state.snapshot.zones.findIndex(({ nodes }) => nodes.includes(name));
  const names = members().map((node) => node.name);
  names.sort((one, other) => zoneOf(one) - zoneOf(other));
  const isCrowded = names.length > DETAILED_MAX;
  const orbit = isCrowded ? 215 : 160;
  /** @param {string} name */
  const at = (name) => polar(names.indexOf(name) / names.length, orbit);
  return { names, at, orbit, isCrowded, radius: Math.min(isCrowded ? 24 : 30, (2.5 * orbit) / names.length) };
}

/** The zones that have members, each with its arc of the circle of nodes, in turns. */
export function placedZones() {
  const { names, orbit } = layout();
  return state.snapshot.zones.flatMap((zone) => {
    const nodes = names.filter((name) => zone.nodes.includes(name));
    if (!nodes.length) return [];
    const [start, length] = [names.indexOf(nodes[0]) / names.length, (nodes.length - 1) / names.length];
    return { ...zone, nodes, start, length, middle: start + length / 2, orbit };
  });
}
