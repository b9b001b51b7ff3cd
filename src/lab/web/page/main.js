// The entry point. A data source (live.js, replay.js) puts snapshots into store.js, and the panels draw them.

import "./actions.js";
import "./beliefs.js";
import "./cluster.js";
import "./key.js";
import "./traffic.js";
import { messageOf } from "./api.js";
import { byId, dialog, input, onSubmit, setText } from "./dom.js";
import { keepPolling, showLive } from "./live.js";
import { openSeed, openTour, stop } from "./replay.js";
import { state, subscribe } from "./store.js";
import { showTours } from "./tours.js";

subscribe(() => {
  const kind = state.source?.kind;
  document.body.dataset.source = kind;
  for (const id of ["player", "story"]) byId(id).hidden = kind === "live";
  for (const [shows, id] of Object.entries({ live: "show-live", tour: "show-tours", seed: "show-simulator" })) {
    byId(id).setAttribute("aria-current", String(shows === kind));
  }
});

byId("show-live").addEventListener("click", () => {
  stop();
  showLive();
});
byId("show-tours").addEventListener("click", () => showTours().catch((error) => setText("problem", messageOf(error))));
byId("show-simulator").addEventListener("click", () => dialog("simulator").showModal());

onSubmit("seed-form", () => {
  dialog("simulator").close();
  openSeed(input("seed").value);
});

input("scenario-file").addEventListener("change", () => {
  const file = input("scenario-file").files?.[0];
  // Reset the input, so that the same file can be opened again after an edit.
  input("scenario-file").value = "";
  dialog("simulator").close();
  if (file) openTour(file);
});

byId("theme").addEventListener("click", () => {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
});

// A different token means a different lab.
addEventListener("hashchange", () => location.reload());

showLive();
keepPolling();
