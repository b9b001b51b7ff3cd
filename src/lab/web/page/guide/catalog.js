// The list of lessons, and the searchable list of scenarios.

import { call } from "../api.js";
import { byId, html, input, update } from "../dom.js";
import { recall, remember } from "../preferences.js";
import { onPlainClick, urlOf, visit } from "../routes.js";

/** @type {Catalog} */
export const catalog = { lessons: [], scenarios: [] };

/** The names of the lessons that the user has finished. */
export const finished = new Set(recall("finished").split(" "));

/** @param {Record<string, string>} query @param {import("../dom.js").Attributes} attributes @param {import("../dom.js").Child[]} children */
export const link = (query, attributes, ...children) =>
  html("a", { href: urlOf(query), click: onPlainClick(() => visit(query)), ...attributes }, children);

function drawLessons() {
  for (const id of ["welcome-lessons", "course-lessons"]) {
    update(id, [...finished], () =>
      catalog.lessons.map(({ name, tour }) =>
        html(
          "li",
          { class: finished.has(name) && "finished" },
          link({ lesson: name }, { "data-id": name, class: "entry-link" }, tour.title),
        ),
      ),
    );
  }
}

/** @param {string} name */
export function finish(name) {
  remember("finished", [...finished.add(name)].join(" "));
  drawLessons();
}

function drawScenarios() {
  const words = input("scenario-filter").value.toLowerCase().split(/\s+/);
  /** @param {string} text */
  const matches = (text) => words.every((word) => text.toLowerCase().includes(word));
  /** @param {CatalogEntry} entry */
  const item = ({ name, tour }) =>
    html("li", {}, link({ scenario: name }, { "data-id": name, class: "entry-link" }, tour.title));
  update("scenario-list", words, () => {
    if (!words.some(Boolean)) {
      return [...Map.groupBy(catalog.scenarios, ({ tour }) => String(tour.topic))]
        .sort()
        .map(([topic, entries]) =>
          html(
            "details",
            {},
            html("summary", {}, topic, html("span", { class: "muted" }, ` ${entries.length}`)),
            html("ul", {}, entries.map(item)),
          ),
        );
    }
    const byTitle = catalog.scenarios.filter(({ name, tour }) => matches(`${name} ${tour.title}`));
    const byText = catalog.scenarios.filter(({ script }) => matches(script));
    const found = [...new Set([...byTitle, ...byText])];
    return [found.length ? html("ul", {}, found.map(item)) : html("p", {}, "No scenario matches.")];
  });
}

export async function loadCatalog() {
  if (catalog.lessons.length) return catalog;
  Object.assign(catalog, await call("catalog"));
  drawLessons();
  drawScenarios();
  return catalog;
}

input("scenario-filter").addEventListener("input", drawScenarios);

input("scenario-filter").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  event.preventDefault();
  byId("scenario-list").querySelector("a")?.click();
});
