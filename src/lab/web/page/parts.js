// Which parts of the page are shown. A lesson reveals them one by one, with `Show:` and `Panel:` in its comments.

import { state } from "./store.js";

/** These parts are shown only if a lesson asks for them. */
const ON_REQUEST = ["timestamps", "hashes"];

const COMMON_PANELS = ["messages", "replicas", "timeline", "membership", "ring", "hashes"];

/** @type {Record<Source["kind"], string[]>} */
const PANELS = {
  live: [...COMMON_PANELS, "load", "commands"],
  sandbox: [...COMMON_PANELS, "commands"],
  tour: [...COMMON_PANELS, "steps", "commands"],
  seed: [...COMMON_PANELS, "load", "steps"],
};

/** @param {string} part */
export function shows(part) {
  const { revealed, isGradual, showsAll, isWelcome } = state;
  return !isWelcome && (revealed.includes(part) || ((showsAll || !isGradual) && !ON_REQUEST.includes(part)));
}

export const offeredPanels = () =>
  PANELS[state.source?.kind ?? "live"].filter((panel) => shows(panel === "steps" ? "commands" : panel));

export function shownPanel() {
  const offered = offeredPanels();
  return [state.stepPanel, state.panel].find((panel) => panel && offered.includes(panel)) ?? offered.at(0);
}
