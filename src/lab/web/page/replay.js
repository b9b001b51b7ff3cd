// The data source for simulated runs. A command in a tour creates a branch: the steps so far, then that command.

import { call, messageOf } from "./api.js";
import { byId, html, setText } from "./dom.js";
import * as player from "./player.js";
import { change, state } from "./store.js";

let running = new AbortController();

/** Stops the player and the simulator. */
export function stop() {
  running.abort(new Error("cancelled"));
  player.pause();
  setText("progress", "");
  setText("problem", "");
  document.body.classList.remove("stale");
}

/** @param {string} kind @param {string | Blob} text @returns {Promise<Run>} */
async function simulate(kind, text) {
  stop();
  const request = new AbortController();
  running = request;
  setText("progress", "Simulating…");
  const timer = setInterval(async () => {
    const ms = await call("progress", "", request.signal).catch(() => 0);
    if (ms) setText("progress", `Simulating… ${Math.round(ms / 1000)} s`);
  }, 500);
  try {
    return await call(kind, text, request.signal);
  } finally {
    clearInterval(timer);
    if (running === request) stop();
  }
}

/** @param {unknown} error */
function report(error) {
  if (messageOf(error) !== "cancelled") setText("problem", messageOf(error));
}

/** Quotes a word using scenario syntax, which has no escapes. @param {string} word */
function quoted(word) {
  if (/^[^\s'"#]+$/.test(word)) return word;
  const quote = ["'", '"'].find((quote) => !word.includes(quote));
  if (!quote) throw new Error("In a tour, a key or value cannot contain both single and double quotes.");
  return quote + word + quote;
}

/** The first steps of a tour as a scenario, without the expectations, which may no longer hold. @param {Tour} tour */
function script(tour, steps = tour.steps.length) {
  const lines = tour.steps.slice(0, steps).flatMap((step) => [`# ${step.explanation}`, step.source]);
  return [`# ${tour.title}`, "", ...new Set(["only in sim", ...tour.header]), "", ...lines, ""].join("\n");
}

/** @param {Tour} tour @param {string} [name] the name, if the tour is built in */
function drawAbout({ title, summary, patterns, only_in_sim }, name) {
  const sources = patterns.map((pattern) =>
    html(
      "li",
      {},
      html("b", {}, pattern.name),
      !pattern.name.includes("(") && html("cite", { class: "muted" }, " Patterns of Distributed Systems"),
      html("code", {}, pattern.file),
    ),
  );
  const command = `starling ${only_in_sim ? "sim" : "lab"} --scenario tests/scenarios/${name}.scenario`;
  const again =
    name && html("li", {}, html("b", {}, only_in_sim ? "In a terminal" : "On real nodes"), html("code", {}, command));
  byId("about").replaceChildren(
    html("h2", {}, title || "Your scenario"),
    html("p", {}, summary),
    html("ul", {}, sources, again),
  );
}

/** @param {string | Blob} text @param {string} [name] the name, if the tour is built in */
export async function openTour(text, name) {
  const original = await simulate("scenario", text).catch(report);
  if (!original?.tour) return;
  let tour = original.tour;
  /** How many steps the branch shares with the original. */
  let shared = Infinity;

  const showOriginal = (step = 0) => {
    tour = /** @type {Tour} */ (original.tour);
    shared = Infinity;
    player.load(original, source, tour.steps.find(({ key }) => key)?.key ?? "cart");
    player.showStep(step);
    byId("branch-actions").replaceChildren();
    byId("next").focus();
  };

  const save = () => {
    const href = URL.createObjectURL(new Blob([script(tour)]));
    html("a", { href, download: "experiment.scenario" }).click();
    URL.revokeObjectURL(href);
  };

  /** @param {string} line */
  const branch = async (line) => {
    if (state.source !== source) throw new Error("cancelled");
    const { step, ms } = player.position();
    const run = await simulate("branch", `${script(tour, step)}# Your own step.\nat ${ms + 1}ms ${line}\n`);
    const answer = run.answers[step]?.text ?? "";
    // Unlike a request, a cluster command has a reply only if it failed.
    if (!run.tour || (answer && !run.tour.steps[step].is_request)) throw new Error(answer);
    if (!run.frames.some((frame) => frame.step === step + 1)) throw new Error(player.findings(run));
    tour = run.tour;
    shared = Math.min(shared, step);
    player.load(run, source, state.key);
    player.playStep(step + 1);
    byId("branch-actions").replaceChildren(
      html("button", { type: "button", id: "back-to-tour", click: () => showOriginal(shared) }, "Back to the tour"),
      html("button", { type: "button", id: "save", click: save }, "Save as a scenario"),
    );
    return { out: answer, err: "", ok: true };
  };

  /** Commands run in order, each extending the branch that the previous one created. */
  let latest = Promise.resolve({ out: "", err: "", ok: true });

  /** @type {Source} */
  const source = {
    kind: "tour",
    run(line) {
      // Strip line numbers from errors, since the user has not seen the generated script.
      latest = latest
        .then(() => branch(line))
        .catch((error) => ({
          out: "",
          err: messageOf(error).replace(/^line \d+, column \d+: | on line \d+/g, ""),
          ok: false,
        }));
      return latest;
    },
    watch: (key) => change({ key }),
    operation: (verb, keyAndValue, isBlind) => [
      verb,
      ...keyAndValue.map(quoted),
      isBlind && verb !== "get" ? "blind" : "as you",
    ],
  };
  drawAbout(tour, name);
  showOriginal();
}

/** @param {string} line a seed, or a `starling sim` command line @param {number} [ms] the time to show first */
export async function openSeed(line, ms) {
  const run = await simulate("seed", line).catch(report);
  if (!run) return;
  /** @type {Source} */
  const source = {
    kind: "seed",
    run: () => Promise.reject(new Error("a run from a seed does not accept commands")),
    watch: (key) => openSeed(`${run.command}\n${key}`, player.position().ms),
    operation: () => [],
  };
  byId("about").replaceChildren(
    html("h2", {}, "Simulator run"),
    html("p", {}, html("code", {}, run.command)),
    html("p", {}, html("b", { class: run.findings.length ? "bad" : "good" }, player.findings(run))),
  );
  byId("branch-actions").replaceChildren();
  player.load(run, source, run.frames[0].snapshot.keys[0].name);
  player.seek(ms ?? run.frames.find((frame) => frame.snapshot.ring)?.at_ms ?? 0);
  if (ms === undefined) byId("next").focus();
}
