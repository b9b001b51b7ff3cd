// The list of guided tours.

import { call } from "./api.js";
import { byId, dialog, html, input, update } from "./dom.js";
import { openTour } from "./replay.js";

/** The tours listed under "Start here", in order. */
const INTRODUCTION = ["split_brain", "sloppy_quorum", "read_repair", "lost_disk", "clock_skew", "join"];

/** @type {{ name: string, script: string, tour: Tour }[]} */
let tours = [];

/** @param {(typeof tours)[number]} entry */
function card({ name, script, tour }) {
  const click = () => {
    dialog("tours").close();
    openTour(script, name);
  };
  const patterns = tour.patterns.map((pattern) => pattern.name).join(" · ");
  return html(
    "button",
    { type: "button", "data-id": name, click },
    tour.title,
    html("small", { class: "accent" }, patterns),
  );
}

function draw() {
  const words = input("tour-filter").value.toLowerCase().split(/\s+/);
  const matching = tours.filter(({ name, tour }) => {
    const text = [name, tour.title, tour.topic, tour.summary, ...tour.patterns.map((pattern) => pattern.name)].join(
      " ",
    );
    return words.every((word) => text.toLowerCase().includes(word));
  });
  const first = INTRODUCTION.flatMap((wanted) => matching.filter(({ name }) => name === wanted));
  const topics = Map.groupBy(new Set([...first, ...matching]), (entry) =>
    first.includes(entry) ? "Start here" : entry.tour.topic,
  );
  update("tour-list", words, () => [
    ...[...topics].map(([topic, entries]) => [html("h3", {}, topic), ...entries.map(card)]),
    topics.size === 0 && html("p", {}, "No matching tours."),
  ]);
}

export async function showTours() {
  if (!tours.length) tours = await call("tours");
  draw();
  dialog("tours").showModal();
}

input("tour-filter").addEventListener("input", draw);

input("tour-filter").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  event.preventDefault();
  byId("tour-list").querySelector("button")?.click();
});
