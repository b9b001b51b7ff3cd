// The movable parts of the picture: the clients and their lines, the cards of the copies, and all labels.

import { shownClients } from "../clients.js";
import { abridged } from "../dom.js";
import { shownPanel, shows } from "../parts.js";
import { SLOTS } from "../placement.js";
import { derived, followedKey, members, state } from "../store.js";
import { copyCards } from "./copy-text.js";
import { between, distance, polar, trace, turnOf } from "./geometry.js";
import { around, overlap, place, textWidth } from "./labels.js";
import { CARD, canvas, corners, LABELLED_FAULTS_MAX, layout, placedZones, RING_INNER, RING_OUTER } from "./layout.js";

export const CLOCK_TAG = { width: 84, height: 26 };

const CARD_ZOOM_MIN = 0.85;
/** How far a line may bend to avoid a node, as a share of its length. */
const BENDS = [0, 0.15, -0.15, 0.3, -0.3, 0.5, -0.5];

/** @param {Point} point @param {number} size @returns {Box} */
const square = ({ x, y }, size) => ({ x, y, width: size, height: size });

/** @param {string} text @returns {Size} */
const sizeOf = (text) => ({ width: textWidth(text, "600 16px system-ui, sans-serif") + 14, height: 24 });

/** @param {string} node */
const boxOf = (node) => square(layout().at(node), 2 * layout().radius);

/** The straightest line from a point to a node that avoids the other nodes. @param {Point} from @param {string} node */
export function route(from, node) {
  const to = layout().at(node);
  const others = layout().names.flatMap((name) => (name === node ? [] : boxOf(name)));
  const { x, y } = between(from, to, 0.5);
  const routes = BENDS.map((bend) => {
    /** @type {Curve} */
    const line = [from, { x: x + bend * (to.y - from.y), y: y - bend * (to.x - from.x) }, to];
    const hits = trace(line).filter((point) => others.some((box) => overlap(square(point, 8), box))).length;
    return { line, cost: distance(from, to) ** 2 * (1 + Math.abs(bend) + hits) };
  });
  return routes.reduce((best, next) => (next.cost < best.cost ? next : best));
}

/**
 * Gives each client a different corner, so that their lines are short and straight.
 * @param {ReturnType<typeof route>[][]} choices for each client, its route from each corner
 * @param {number[]} free the corners @returns {{ lines: Curve[], cost: number }}
 */
function assign([routes, ...rest], free) {
  if (!routes) return { lines: [], cost: 0 };
  const options = free.map((corner) => {
    const others = assign(
      rest,
      free.filter((other) => other !== corner),
    );
    return { lines: [routes[corner].line, ...others.lines], cost: routes[corner].cost + others.cost };
  });
  return options.reduce((best, option) => (option.cost < best.cost - 1 ? option : best));
}

/** @typedef {Size & { node: string, zoom: number }} CardSize */

/** A card rather shrinks than moves to the middle, where the messages are. @param {CardSize} card */
function placesOfCard({ node, width, height, zoom }) {
  const { at, isCrowded } = layout();
  const turn = isCrowded ? turnOf(at(node)) + 0.5 : at(node).y < 1 ? 0 : 0.5;
  const places = [zoom, (zoom + CARD_ZOOM_MIN) / 2, CARD_ZOOM_MIN].flatMap((scale) =>
    [8, 30].flatMap((gap) => around(boxOf(node), { width: scale * width, height: scale * height }, turn, gap)),
  );
  /** @param {Point} point */
  const isInside = ({ x, y }) => Number(!isCrowded && Math.hypot(x, y) < layout().orbit - 20);
  return places.sort((one, other) => isInside(one) - isInside(other));
}

/** The text and the possible places of the zones' names, and of the key on the ring. */
function textLabels() {
  const [zones, key, { radius, orbit }] = [placedZones(), followedKey(), layout()];
  /** @param {string} id @param {string} text @param {Point[]} points */
  const label = (id, text, points) => ({ id, text, places: points.map((point) => ({ ...point, ...sizeOf(text) })) });
  const names = zones.map(({ name, middle, length }) => {
    const turns = [0, 0.25, -0.25, 0.5, -0.5].map((share) => middle + share * Math.max(length, 0.15));
    const orbits = [orbit, orbit - radius - 28, orbit + radius + 24, orbit - radius - 55];
    return label(
      `zone ${name}`,
      abridged(name, 12),
      orbits.flatMap((orbit) => turns.map((turn) => polar(turn, orbit))),
    );
  });
  if (!key || !shows("ring")) return names;
  const text = `${abridged(key.name, 8)}${shownPanel() === "ring" ? `: slot ${key.slot}` : ""}`;
  const [turn, slot] = [key.slot / SLOTS, polar(key.slot / SLOTS, (RING_INNER + RING_OUTER) / 2)];
  const beside = [4, 30, 60].flatMap((gap) => around(square(slot, 14), sizeOf(text), turn, gap));
  return [...names, label("key", text, beside)];
}

/** The ends of the faulty links, which labels avoid. Empty if there are too many to avoid. */
function faultyLinks() {
  const { faults } = state.snapshot;
  return faults.length > LABELLED_FAULTS_MAX ? [] : faults.map(({ from, to }) => [from, to].map(layout().at));
}

/**
 * @param {string[]} clientNodes @param {CardSize[]} cards @param {string[]} wrongClocks
 * @param {ReturnType<typeof textLabels>} texts
 */
function arrange(clientNodes, cards, wrongClocks, texts) {
  const [{ names }, { x, y, zoom }] = [layout(), canvas()];
  const routes = clientNodes.map((node) => corners().map((corner) => route(corner, node)));
  const { lines } = assign(routes, [...corners().keys()]);
  const obstacles = [
    ...names.map(boxOf),
    ...lines.map(([corner]) => ({ ...corner, width: zoom * CARD.width, height: zoom * CARD.height })),
    ...lines.flatMap(trace).map((point) => square(point, 4)),
    ...faultyLinks().flatMap(([from, to]) =>
      trace([from, between(from, to, 0.5), to]).map((point) => square(point, 2)),
    ),
  ];
  /** @type {Map<string, Box[]>} */
  const labels = new Map();
  for (const card of cards) labels.set(`copy ${card.node}`, placesOfCard(card));
  for (const node of wrongClocks) labels.set(`clock ${node}`, around(boxOf(node), CLOCK_TAG, 0.25, 3));
  for (const { id, places } of texts) labels.set(id, places);
  return { lines, boxes: place(labels, obstacles, { x: 0, y: 0, width: 2 * x, height: 2 * y }) };
}

/** The latest result of `arrange`, and its inputs as JSON. */
let cached = { inputs: "", lines: /** @type {Curve[]} */ ([]), boxes: /** @type {Map<string, Box>} */ (new Map()) };

export const arrangement = derived(() => {
  const [clients, cards, texts] = [shownClients(), copyCards(), textLabels()];
  const wrongClocks = members().flatMap(({ name, clock_offset_s }) => (Math.abs(clock_offset_s) >= 2 ? name : []));
  const sizes = cards.map(({ node, width, height, zoom }) => ({ node, width, height, zoom }));
  const nodes = clients.map(({ node }) => node);
  const inputs = JSON.stringify([layout().names, canvas(), nodes, sizes, wrongClocks, texts, faultyLinks()]);
  if (cached.inputs !== inputs) cached = { inputs, ...arrange(nodes, sizes, wrongClocks, texts) };
  const { lines, boxes } = cached;
  const box = (/** @type {string} */ id) => /** @type {Box} */ (boxes.get(id));
  return {
    clients: clients.map((client, index) => ({ ...client, ...lines[index][0], line: lines[index] })),
    copies: cards.map((card) => ({ ...card, box: box(`copy ${card.node}`) })),
    clockTags: new Map(wrongClocks.map((node) => [node, box(`clock ${node}`)])),
    texts: texts.map(({ id, text }) => ({ id, text, ...box(id) })),
  };
});
