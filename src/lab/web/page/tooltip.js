// Shows the `data-tip` of the element under the pointer or with the focus. Unlike `title`, it works on touch screens.

import { byId } from "./dom.js";

const MARGIN = 8;

/** @param {Event} event */
function show({ target }) {
  const [tooltip, element] = [byId("tooltip"), target instanceof Element ? target.closest("[data-tip]") : null];
  tooltip.hidden = !element;
  if (!element) return;
  tooltip.textContent = element.getAttribute("data-tip");
  tooltip.style.left = "0";
  const [anchor, { width, height }] = [element.getBoundingClientRect(), tooltip.getBoundingClientRect()];
  const left = Math.min(
    anchor.left + (anchor.width - width) / 2,
    document.documentElement.clientWidth - width - MARGIN,
  );
  const below = anchor.bottom + MARGIN;
  tooltip.style.left = `${Math.max(MARGIN, left)}px`;
  tooltip.style.top = `${below + height < innerHeight ? below : anchor.top - height - MARGIN}px`;
}

function hide() {
  byId("tooltip").hidden = true;
}

document.addEventListener("pointerover", show);
document.addEventListener("focusin", show);
document.addEventListener("scroll", hide, true);
document.addEventListener("keydown", hide);
