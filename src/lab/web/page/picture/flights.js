// The messages that move through the picture. A lost message dies on its link, or at a node that is down.

import { byId, svg } from "../dom.js";
import { messageText } from "../message-text.js";
import { isCut, isRunning } from "../network.js";
import { cursor, onTick } from "../playback.js";
import { derived, state, subscribe } from "../store.js";
import { arrangement } from "./arrangement.js";
import { along, between, distance, turnOf } from "./geometry.js";
import { place, textWidth } from "./labels.js";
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

const LABEL_HEIGHT = 24;
/** More labels than this overlap wherever they are placed. */
const PLACED_MAX = 20;
/** Where on its way a message may wait, best first. */
const STOPS = [0.5, 0.58, 0.42, 0.66, 0.34, 0.74, 0.26];

/** A label has an arrow and the text. @param {Flight} flight */
const labelWidth = (flight) => textWidth(messageText(flight), "600 14px system-ui, sans-serif") + 36;

/** How far each message gets that is still in flight when the scene ends, by id. Their labels avoid each other. */
const stops = derived(() => {
  const { x, y, zoom } = canvas();
  /** @type {Map<string, Box[]>} */
  const labels = new Map();
  for (const flight of state.flights
    .filter(({ fate, message }) => fate === "pending" && message.key)
    .slice(0, PLACED_MAX)) {
    const [way, size] = [wayOf(flight), { width: zoom * labelWidth(flight), height: zoom * LABEL_HEIGHT }];
    if (way)
      labels.set(
        String(flight.message.id),
        STOPS.map((share) => ({ ...along(way, share), ...size })),
      );
  }
  const chosen = place(labels, [], { x: 0, y: 0, width: 2 * x, height: 2 * y });
  return new Map([...chosen].map(([id, box]) => [Number(id), STOPS[labels.get(id)?.indexOf(box) ?? 0]]));
});

/** @param {Flight} flight */
function drawFlight(flight) {
  const { message, from, to, start, end, fate } = flight;
  // A message from an earlier scene is already on its link.
  const isResumed = message.sent_us < state.sceneUs;
  const progress = Math.max(isResumed ? 0 : -1, (cursor.beat - start) / (end - start));
  const isGossip = message.purpose === "gossip";
  // Where a message about the key was lost stays marked until the scene ends.
  if (progress < 0 || (progress >= 1 && (fate === "arrived" || isGossip))) return null;
  const way = wayOf(flight);
  if (!way) return null;
  const margin = (layout().radius + 8) / distance(way[0], way[2]);
  const diesAt = isRunning(to) || isCut(from, to) ? 0.5 : 1 - 1.3 * margin;
  const waitsAt = stops().get(message.id) ?? STOPS[0];
  const origin = isResumed ? waitsAt : margin;
  const reach = fate === "arrived" ? 1 - margin : fate === "lost" ? diesAt : waitsAt;
  const share = origin + (reach - origin) * Math.min(1, fate === "lost" ? progress / 0.7 : progress);
  const { x, y } = along(way, share);
  const isDead = fate === "lost" && progress >= 0.7;
  const [width, middle] = [labelWidth(flight), isDead ? -LABEL_HEIGHT : 0];
  const heading = 360 * turnOf({ x: way[2].x - way[0].x, y: way[2].y - way[0].y });
  const hasLabel = (!isGossip && (progress < 1 || fate === "pending")) || cursor.focus === message.id;
  const isDimmed = cursor.focus !== null && cursor.focus !== message.id;
  return svg(
    "g",
    {
      transform: `translate(${x} ${y}) scale(${canvas().zoom})`,
      class: `flight ${message.purpose} ${isDead ? "dead" : ""} ${isDimmed ? "dimmed" : ""}`,
    },
    hasLabel && [
      svg("rect", { x: -width / 2, y: middle - LABEL_HEIGHT / 2, width, height: LABEL_HEIGHT, rx: 12 }),
      svg("path", {
        d: "M0 7V-7M-5-2l5-5l5 5",
        class: "heading",
        transform: `translate(${15 - width / 2} ${middle}) rotate(${heading})`,
      }),
      svg("text", { x: 9, y: middle }, messageText(flight)),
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
