// Where things are in the picture. The nodes sit on a circle inside the ring, and the clients in the corners.

import { shownClients } from "../clients.js";
import { change, members, state } from "../store.js";
import { distance, polar } from "./geometry.js";

export const [RING_INNER, RING_OUTER] = [252, 273];
export const CARD = { width: 164, height: 66 };

/** Above this many nodes, the picture omits details. */
const DETAILED_MAX = 9;

const narrow = matchMedia("(width < 600px)");

/** Half the picture's width and height, and how much its labels are enlarged. A phone gets a taller picture. */
export const canvas = () => (narrow.matches ? { x: 290, y: 352, zoom: 1.4 } : { x: 340, y: 290, zoom: 1 });

narrow.addEventListener("change", () => change({}));

function corners() {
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
  return { names, at, isCrowded, radius: Math.min(isCrowded ? 24 : 30, (2.5 * orbit) / names.length) };
}

/**
 * Gives each point a corner, so that the lines between them are as short as possible.
 * @param {Point[]} points @param {Point[]} corners @returns {{ corners: Point[], cost: number }}
 */
function assign([point, ...rest], corners) {
  if (!point) return { corners: [], cost: 0 };
  const options = corners.map((corner) => {
    const others = assign(
      rest,
      corners.filter((other) => other !== corner),
    );
    return { corners: [corner, ...others.corners], cost: distance(point, corner) ** 2 + others.cost };
  });
  return options.reduce((best, option) => (option.cost < best.cost - 1 ? option : best));
}

/** The clients with their positions. */
export function placedClients() {
  const [clients, { at }] = [shownClients(), layout()];
  const places = assign(
    clients.map(({ node }) => at(node)),
    corners(),
  ).corners;
  return clients.map((client, index) => ({ ...client, ...places[index] }));
}
