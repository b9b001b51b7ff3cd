// Runs the simulator, one run at a time, and shows that it is running.

import { call, messageOf } from "../api.js";
import { setText } from "../dom.js";

let running = new AbortController();

/** Cancels the run in progress, if there is one. */
export function cancel() {
  running.abort(new Error("cancelled"));
  setText("progress", "");
  setText("problem", "");
  document.body.classList.remove("stale");
}

/** @param {string} kind @param {string | ArrayBuffer} text @returns {Promise<Run>} */
export async function simulate(kind, text, withGossip = false) {
  cancel();
  const request = new AbortController();
  running = request;
  setText("progress", "Simulating…");
  try {
    return await call(withGossip ? `${kind}+gossip` : kind, text, request.signal);
  } finally {
    if (running === request) cancel();
  }
}

/** @param {unknown} error */
export function report(error) {
  if (messageOf(error) !== "cancelled") setText("problem", messageOf(error));
}

/** @param {Run} run */
export const findings = (run) => run.findings.join("; ") || "The checkers found no violation.";
