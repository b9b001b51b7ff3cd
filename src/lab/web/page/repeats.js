// A double click or a held Enter is one action. The second would repeat a write, or press whichever button has taken
// the place of the first. Buttons with `data-repeats` only move the view, and may be pressed in quick succession.

/** @param {Event} event */
function ignore(event) {
  if (/** @type {Element} */ (event.target).closest("[data-repeats]")) return;
  event.preventDefault();
  event.stopPropagation();
}

addEventListener(
  "click",
  (event) => event.detail > 1 && /** @type {Element} */ (event.target).closest("button, a") && ignore(event),
  true,
);

addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && ignore(event), true);
