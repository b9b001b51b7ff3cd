// The tabs. One panel is shown at a time.

import { button, byId, update } from "../dom.js";
import { change, shownPanel, state, subscribe } from "../store.js";

const COMMON = ["messages", "replicas", "timeline", "membership", "ring"];

/** @type {Record<Source["kind"], string[]>} */
const PANELS = {
  live: [...COMMON, "load", "commands"],
  sandbox: [...COMMON, "commands"],
  tour: [...COMMON, "steps", "commands"],
  seed: [...COMMON, "load", "steps"],
};

const offered = () => PANELS[state.source?.kind ?? "live"];

/** @param {string} panel */
export const showPanel = (panel) => change({ panel, stepPanel: null });

subscribe(() => {
  const shown = offered().includes(shownPanel()) ? shownPanel() : "messages";
  for (const panel of document.querySelectorAll("[role=tabpanel]"))
    panel.toggleAttribute("hidden", panel.id !== `${shown}-panel`);
  update("tabs", [offered(), shown], () =>
    offered().map((panel) =>
      button(String(byId(`${panel}-panel`).ariaLabel), () => showPanel(panel), {
        role: "tab",
        "data-id": panel,
        "aria-selected": String(panel === shown),
        tabindex: panel === shown ? 0 : -1,
      }),
    ),
  );
});

byId("tabs").addEventListener("keydown", (event) => {
  const by = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
  if (!by) return;
  showPanel(String(offered().at((offered().indexOf(shownPanel()) + by) % offered().length)));
  /** @type {HTMLElement} */ (byId("tabs").querySelector("[aria-selected=true]")).focus();
});
