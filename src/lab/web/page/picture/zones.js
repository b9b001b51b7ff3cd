// The zones, as outlines around their nodes, and the round-trip times between them.

import { setText, svg, update } from "../dom.js";
import { state, subscribe } from "../store.js";
import { arrangement } from "./arrangement.js";
import { path, polar } from "./geometry.js";
import { layout, placedZones } from "./layout.js";

/** With more zones, only the tooltips show the round-trip times. */
const LISTED_MAX = 4;

/** @param {Zone} one @param {Zone} other */
const roundTrip = (one, other) => new Map(Object.entries(one.round_trips_ms)).get(other.name);

function drawOutlines() {
  const { radius, isCrowded } = layout();
  return placedZones().map(({ start, length, orbit }) => {
    const points = Array.from({ length: 33 }, (_, index) => polar(start + (length * index) / 32, orbit));
    const width = 2 * radius + (isCrowded ? 6 : 22);
    return [
      svg("path", { d: path(...points), class: "zone", "stroke-width": width }),
      svg("path", { d: path(...points), class: "zone-inside", "stroke-width": width - 4 }),
    ];
  });
}

/** @param {ReturnType<typeof arrangement>["texts"][number]} label */
function drawLabel({ id, text, x, y }) {
  const zones = placedZones();
  const zone = zones.find(({ name }) => id === `zone ${name}`);
  if (!zone) return null;
  const distances = zones.flatMap((other) => {
    const millis = roundTrip(zone, other) ?? roundTrip(other, zone);
    return millis ? `Round trip to ${other.name}: ${millis} ms` : [];
  });
  const tip = [`Zone ${zone.name}: ${zone.nodes.join(", ")}`, ...distances].join("\n");
  return svg("text", { x, y, class: "zone-name", "data-select": zone.nodes.join(" "), "data-tip": tip }, text);
}

function roundTripsText() {
  const zones = placedZones();
  const pairs = zones.flatMap((one) =>
    zones.flatMap((other) =>
      roundTrip(one, other) ? `${one.name}–${other.name} ${roundTrip(one, other)}\u00a0ms` : [],
    ),
  );
  return pairs.length && zones.length <= LISTED_MAX ? `Round trips: ${pairs.join(", ")}` : "";
}

subscribe(() => {
  const [inputs, { texts }] = [[layout().names, state.snapshot.zones], arrangement()];
  setText("round-trips", roundTripsText());
  update("zones", inputs, drawOutlines);
  update("zone-labels", [inputs, texts], () => texts.map(drawLabel));
});
