// The entry point.
//
//   sources/ ──scenes──▶ playback.js ──▶ store.js ──▶ picture/, panels/, guide/
//
// A source is the live nodes, a tour or a seed. It cuts its run into scenes, and the playback animates them.

import "./guide/welcome.js";
import "./panels/beliefs.js";
import "./panels/composer.js";
import "./panels/hash-tree.js";
import "./panels/members.js";
import "./panels/replicas.js";
import "./panels/ring.js";
import "./panels/sequence.js";
import "./panels/tabs.js";
import "./panels/timeline.js";
import "./panels/traffic.js";
import "./picture/actions.js";
import "./picture/client-cards.js";
import "./picture/cluster.js";
import "./picture/controls.js";
import "./picture/flights.js";
import "./picture/gestures.js";
import "./picture/hash-tree.js";
import "./picture/key-marks.js";
import "./picture/key-state.js";
import "./picture/ring.js";
import "./picture/zones.js";
import "./repeats.js";
import "./tooltip.js";
import { isStatic } from "./api.js";
import { byId, dialog, input, onSubmit, setText } from "./dom.js";
import { loadCatalog } from "./guide/catalog.js";
import { shows } from "./parts.js";
import { recall, remember } from "./preferences.js";
import { onPlainClick, urlOf, visit } from "./routes.js";
import { keepPolling, showLive } from "./sources/live.js";
import { openSeed } from "./sources/seed.js";
import { cancel, report } from "./sources/simulation.js";
import { openFile, openSandbox, openTour, reopenFile } from "./sources/tour.js";
import { change, isExperiment, state, subscribe } from "./store.js";

/** Shows the view that the URL names. */
async function route() {
  const query = new URLSearchParams(location.search);
  for (const open of document.querySelectorAll("dialog")) open.close();
  cancel();
  state.isLeaving = true;
  const { lessons, scenarios } = await loadCatalog();
  const [name, seed] = [query.get("lesson") ?? query.get("scenario"), query.get("seed")];
  const entries = query.has("lesson") ? lessons : scenarios;
  const entry = entries.find((entry) => entry.name === name);
  if (entry) return openTour(entry);
  const us = Math.round(Number(query.get("at")) * 1e6);
  if (seed) return openSeed(seed, { key: query.get("key") ?? "", us: us > 0 ? us : undefined });
  if (query.has("file") && history.state?.original) return reopenFile();
  const isWelcome = !query.has("experiment");
  if (isExperiment()) change({ isWelcome, isLeaving: false });
  else await (isStatic ? openSandbox : showLive)(isWelcome);
  state.source?.bookmark();
  if (query.has("file")) setText("problem", `A link cannot hold a file. Open ${query.get("file")} under Simulator.`);
  if (name) setText("problem", `There is no lesson or scenario named "${name}".`);
}

subscribe(() => {
  const kind = state.source?.kind;
  document.body.dataset.source = kind;
  document.body.toggleAttribute("data-loading", !kind);
  document.body.toggleAttribute("data-welcome", state.isWelcome);
  for (const part of document.querySelectorAll("[data-part]")) {
    part.classList.toggle("unrevealed", !shows(String(part.getAttribute("data-part"))));
  }
  byId("guide").hidden = isExperiment();
  setText("origin", kind === "live" ? "Real nodes, running on this machine" : "Simulated nodes, real code");
  const query = new URLSearchParams(location.search);
  const views = { course: "lesson", experiment: "experiment", scenarios: "scenario", simulator: "seed" };
  for (const [view, parameter] of Object.entries(views)) {
    byId(`show-${view}`).setAttribute("aria-current", String(query.has(parameter)));
  }
});

byId("home").setAttribute("href", urlOf({}));
byId("home").addEventListener(
  "click",
  onPlainClick(() => visit({})),
);
byId("show-experiment").addEventListener("click", () => visit({ experiment: "" }));
for (const id of ["course", "scenarios", "simulator"]) {
  byId(`show-${id}`).addEventListener("click", () => dialog(id).showModal());
}

byId("next").addEventListener("click", () => state.source?.move?.(1));
byId("previous").addEventListener("click", () => state.source?.move?.(-1));

document.addEventListener("keydown", (event) => {
  const isTaken = /** @type {Element} */ (event.target).closest(
    "input:not([type=checkbox]), select, dialog, [role=tab]",
  );
  if (isExperiment() || isTaken || event.altKey || event.metaKey || event.ctrlKey) return;
  const by = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
  // A held key must not skip a question.
  if (by && !(event.repeat && by > 0 && document.getElementById("choices"))) state.source?.move?.(by);
});

onSubmit("seed-form", () => {
  dialog("simulator").close();
  openSeed(input("seed").value, { isNewEntry: true });
});

input("scenario-file").addEventListener("change", () => {
  const file = input("scenario-file").files?.[0];
  // Reset the input, so that the same file can be opened again after an edit.
  input("scenario-file").value = "";
  dialog("simulator").close();
  if (file) openFile(file).catch(report);
});

byId("theme").addEventListener("click", () => {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
  remember("theme", style.colorScheme);
});
document.documentElement.style.colorScheme = recall("theme");

// A different token means a different lab.
addEventListener("hashchange", () => location.reload());
addEventListener("popstate", () => route().catch(report));

if (isStatic) {
  setText("loading", "Loading the simulator…");
  setText("seed-help", "A seed is any number. It determines the cluster, all faults and all requests.");
} else {
  keepPolling();
}
route().catch(report);
