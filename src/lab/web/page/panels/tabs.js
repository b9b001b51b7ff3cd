// The tabs. One panel is shown at a time.

import { button, byId, update } from "../dom.js";
import { offeredPanels, shownPanel } from "../parts.js";
import { change, subscribe } from "../store.js";

/** @param {string} panel */
export const showPanel = (panel) => change({ panel, stepPanel: null });

subscribe(() => {
  const [offered, shown] = [offeredPanels(), shownPanel()];
  byId("details").hidden = !shown;
  for (const panel of document.querySelectorAll("[role=tabpanel]"))
    panel.toggleAttribute("hidden", panel.id !== `${shown}-panel`);
  update("tabs", [offered, shown], () =>
    offered.map((panel) =>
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
  const offered = offeredPanels();
  showPanel(String(offered.at((offered.indexOf(String(shownPanel())) + by) % offered.length)));
  /** @type {HTMLElement} */ (byId("tabs").querySelector("[aria-selected=true]")).focus();
});
