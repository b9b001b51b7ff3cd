// The zones, as bands behind their nodes, and the round-trip times between them.

import { svg, update } from "../dom.js";
import { state, subscribe } from "../store.js";
import { between, distance, path, polar } from "./geometry.js";
import { layout } from "./layout.js";

/** With more zones, the round-trip times would cover each other, so only the tooltips show them. */
const LABELLED_MAX = 4;

/** The zones that have members, each with its arc of the circle of nodes, in turns. */
function placedZones() {
  const { names, at } = layout();
  return state.snapshot.zones.flatMap((zone) => {
    const nodes = names.filter((name) => zone.nodes.includes(name));
    if (!nodes.length) return [];
    const [start, length] = [names.indexOf(nodes[0]) / names.length, (nodes.length - 1) / names.length];
    return { ...zone, nodes, start, length, middle: start + length / 2, orbit: distance({ x: 0, y: 0 }, at(nodes[0])) };
  });
}

/** @param {Zone} one @param {Zone} other */
const roundTrip = (one, other) => new Map(Object.entries(one.round_trips_ms)).get(other.name);

function drawBands() {
  const { radius, isCrowded } = layout();
  return placedZones().map(({ start, length, orbit }) => {
    const points = Array.from({ length: 33 }, (_, index) => polar(start + (length * index) / 32, orbit));
    return svg("path", { d: path(...points), class: "zone", "stroke-width": 2 * radius + (isCrowded ? 6 : 22) });
  });
}

function drawLabels() {
  const [zones, { radius, isCrowded }] = [placedZones(), layout()];
  return zones.map((zone) => {
    const distances = zones.flatMap((other) => {
      const millis = roundTrip(zone, other) ?? roundTrip(other, zone);
      return millis ? `Round trip to ${other.name}: ${millis} ms` : [];
    });
    const hasGap = !isCrowded && zone.nodes.length % 2 === 0;
    const name = {
      ...polar(zone.middle, hasGap ? zone.orbit : zone.orbit - radius - 28),
      class: "zone-name",
      "data-select": zone.nodes.join(" "),
      "data-tip": [`Zone ${zone.name}: ${zone.nodes.join(", ")}`, ...distances].join("\n"),
    };
    const times = zones.map((other) => {
      const millis = zones.length <= LABELLED_MAX && roundTrip(zone, other);
      const place = between(polar(zone.middle, zone.orbit), polar(other.middle, other.orbit), 0.44);
      return millis ? svg("text", { ...place, class: "round-trip" }, `${millis} ms`) : null;
    });
    return svg("g", {}, svg("text", name, zone.name), times);
  });
}

subscribe(() => {
  const inputs = [layout().names, state.snapshot.zones];
  update("zones", inputs, drawBands);
  update("zone-labels", inputs, drawLabels);
});
