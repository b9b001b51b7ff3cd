// The messages that move through the picture. A lost message dies on its link, or at a node that is down.

import { byId, svg } from "../dom.js";
import { messageText } from "../message-text.js";
import { isCut, isRunning } from "../network.js";
import { cursor, onTick } from "../playback.js";
import { state, subscribe } from "../store.js";
import { arrangement } from "./arrangement.js";
import { along, between, distance } from "./geometry.js";
import { canvas, layout } from "./layout.js";

/** The line from each client to its node. @type {Map<string, Curve>} */
let clientLines = new Map();

/** The way of a message, unless the picture omits one of its ends. @param {Flight} flight @returns {Curve | null} */
function wayOf({ from, to }) {
  const { names, at } = layout();
  const [origin, target] = [from, to].map((party) => (names.includes(party) ? at(party) : clientLines.get(party)?.[0]));
  if (!origin || !target) return null;
  const line = clientLines.get(from) ?? clientLines.get(to);
  const isOnLine = line && [origin, target].some((end) => distance(end, line[2]) < 1);
  return [origin, isOnLine ? line[1] : between(origin, target, 0.5), target];
}

/** Messages that are still in flight when the scene ends queue up on their link. @param {Flight} flight */
function waitsAt(flight) {
  const queue = state.flights.filter(
    ({ from, to, fate, message }) =>
      fate === "pending" && message.key && String([from, to].sort()) === String([flight.from, flight.to].sort()),
  );
  const share = Math.max(0.2, 0.68 - 0.13 * Math.max(0, queue.indexOf(flight)));
  return flight.from === (queue[0] ?? flight).from ? share : 1 - share;
}

/** @param {Flight} flight */
function drawFlight(flight) {
  const { message, from, to, start, end, fate } = flight;
  const progress = (cursor.beat - start) / (end - start);
  const isGossip = message.purpose === "gossip";
  // Where a message about the key was lost stays marked until the scene ends.
  if (progress < 0 || (progress >= 1 && (fate === "arrived" || isGossip))) return null;
  const way = wayOf(flight);
  if (!way) return null;
  const margin = (layout().radius + 8) / distance(way[0], way[2]);
  const diesAt = isRunning(to) || isCut(from, to) ? 0.5 : 1 - 1.3 * margin;
  const reach = fate === "arrived" ? 1 - margin : fate === "lost" ? diesAt : waitsAt(flight);
  const share = margin + (reach - margin) * Math.min(1, fate === "lost" ? progress / 0.7 : progress);
  const { x, y } = along(way, share);
  const isDead = fate === "lost" && progress >= 0.7;
  const text = messageText(flight);
  const width = 8 * [...text].length + 18;
  const hasLabel = (!isGossip && (progress < 1 || fate === "pending")) || cursor.focus === message.id;
  const isDimmed = cursor.focus !== null && cursor.focus !== message.id;
  return svg(
    "g",
    {
      transform: `translate(${x} ${y}) scale(${canvas().zoom})`,
      class: `flight ${message.purpose} ${isDead ? "dead" : ""} ${isDimmed ? "dimmed" : ""}`,
    },
    hasLabel && [
      svg("rect", { x: -width / 2, y: isDead ? -36 : -12, width, height: 24, rx: 12 }),
      svg("text", { y: isDead ? -24 : 0 }, text),
    ],
    isDead
      ? svg("path", { d: isGossip ? "M-4-4l8 8m0-8l-8 8" : "M-8-8l16 16m0-16l-16 16" })
      : !hasLabel && svg("circle", { r: 5 }),
  );
}

function draw() {
  const isFocused = (/** @type {Flight} */ { message }) => Number(message.id === cursor.focus);
  const ordered = state.flights.toSorted((one, other) => isFocused(one) - isFocused(other));
  byId("flights").replaceChildren(...ordered.flatMap((flight) => drawFlight(flight) ?? []));
}

subscribe(() => {
  clientLines = new Map(arrangement().clients.map(({ name, line }) => [`@${name}`, line]));
});

onTick(draw);
