// On a phone, the guide shares the screen with the subject of its step: the picture, or the panel that the step opens.

import { byId } from "../dom.js";
import { shownPanel } from "../parts.js";
import { narrow } from "../picture/layout.js";
import { state } from "../store.js";

export function showSubject() {
  const panel = shownPanel();
  // The hash tree is drawn in place of the picture.
  document.body.dataset.subject = panel === state.stepPanel && panel !== "hashes" ? "panel" : "picture";
  if (narrow.matches) byId("guide").scrollIntoView();
}

new ResizeObserver(() => {
  document.body.style.setProperty("--guide-height", `${byId("guide").offsetHeight}px`);
}).observe(byId("guide"));
