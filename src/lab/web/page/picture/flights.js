// The messages that move through the picture. A lost message dies on its link, or at a node that is down.

import { byId, svg } from "../dom.js";
import { messageText } from "../message-text.js";
import { isCut, isRunning } from "../network.js";
import { cursor, onTick } from "../playback.js";
import { state, subscribe } from "../store.js";
import { between, distance } from "./geometry.js";
import { canvas, layout, placedClients } from "./layout.js";

/** The position of each node and client. @type {Map<string, Point>} */
let positions = new Map();

/** @param {Flight} flight */
function drawFlight({ message, from, to, start, end, fate }) {
  const [origin, target] = [positions.get(from), positions.get(to)];
  const progress = (cursor.beat - start) / (end - start);
  const isGossip = message.purpose === "gossip";
  // Where a message about the key was lost stays marked until the scene ends.
  if (!origin || !target || progress < 0 || (progress >= 1 && (fate === "arrived" || isGossip))) return null;
  const margin = (layout().radius + 8) / distance(origin, target);
  const diesAt = isRunning(to) || isCut(from, to) ? 0.5 : 1 - 1.3 * margin;
  const reach = fate === "arrived" ? 1 - margin : fate === "lost" ? diesAt : 0.6;
  const share = margin + (reach - margin) * Math.min(1, fate === "lost" ? progress / 0.7 : progress);
  const { x, y } = between(origin, target, share);
  const isDead = fate === "lost" && progress >= 0.7;
  const text = messageText(message);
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
  const { names, at } = layout();
  positions = new Map(names.map((name) => [name, at(name)]));
  for (const client of placedClients()) positions.set(`@${client.name}`, between(client, at(client.node), 0.05));
});

onTick(draw);
