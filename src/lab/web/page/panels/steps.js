// The list of a tour's steps, or of the faults in a seed's run.

import { html, update } from "../dom.js";

/** @param {string[][]} items pairs of command and remark @param {number} current @param {(item: number) => void} go */
export function drawSteps(items, current, go) {
  update("steps", [items, current], () =>
    items.map(([command, remark], item) => {
      const attributes = {
        type: "button",
        class: "step",
        "data-id": item,
        "aria-current": item === current && "step",
        click: () => go(item),
      };
      return html(
        "li",
        {},
        html("button", attributes, html("code", {}, command), html("span", { class: "muted" }, ` ${remark}`)),
      );
    }),
  );
}
