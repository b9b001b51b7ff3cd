// The data source for a scenario, which is shown step by step. A command creates a branch: the steps so far, and then
// that command. The sandbox is a tour of one step, in which the user only ever branches.

import { messageOf } from "../api.js";
import { withConditions } from "../conditions.js";
import { html, setText } from "../dom.js";
import { withOption } from "../guide/outcomes.js";
import { drawTour } from "../guide/tour-card.js";
import { plainResponse } from "../message-text.js";
import * as playback from "../playback.js";
import { navigate } from "../routes.js";
import { state, subscribe, switchTo } from "../store.js";
import { forget, learn } from "../vectors.js";
import { findings, report, simulate } from "./simulation.js";

const SANDBOX = "nodes 5\nkey cart owned by n1,n3,n4\nat 1s get cart via n1 as alice\n";

/** A run is limited to an hour, and needs time to settle after its last step. */
const BRANCH_START_MAX_MS = 57 * 60_000;

/** Quotes a word using scenario syntax, which has no escapes. @param {string} word */
function quoted(word) {
  if (/^[^\s'"#]+$/.test(word)) return word;
  const quote = ["'", '"'].find((quote) => !word.includes(quote));
  if (!quote) throw new Error("In a simulation, a key or value cannot contain both single and double quotes.");
  return quote + word + quote;
}

/** The first steps of a tour as a scenario, without the expectations, which may no longer hold. @param {Tour} tour */
function script(tour, steps = tour.steps.length) {
  const lines = tour.steps.slice(0, steps).flatMap((step) => [`# ${step.explanation}`, step.source]);
  return [`# ${tour.title}`, "", ...new Set(["only in sim", ...tour.header]), "", ...lines, ""].join("\n");
}

/** A run with the input that produced it. @typedef {{ kind: string, text: string | Blob, run: Run }} Version */

/** @typedef {{ text: string, tone?: string }} Outcome */

/** @implements {Source} */
export class TourSource {
  /** The step that is shown. 0 is the introduction, and the number after the last step is the conclusion. */
  step = 0;
  /** The user's answer to the question of each step, or -1 if it was skipped. @type {Map<number, number>} */
  answers = new Map();
  /** The result of each combination of options that the user has tried. @type {Map<string, Outcome>} */
  outcomes = new Map();
  /** How many steps the branch shares with the original. */
  shared = Infinity;
  /** Commands run in order, each extending the branch that the previous one created. */
  latest = Promise.resolve({ out: "", err: "", ok: true });

  /** @param {"tour" | "sandbox"} kind @param {Version} original @param {CatalogEntry} [entry] if it is built in */
  constructor(kind, original, entry) {
    this.kind = kind;
    this.original = original;
    this.current = original;
    this.entry = entry;
  }

  get tour() {
    return /** @type {Tour} */ (this.current.run.tour);
  }

  get isBranch() {
    return this.current !== this.original;
  }

  /** The number of steps that ran. It is lower than the script's if a step failed. */
  get steps() {
    return this.current.run.steps.length - 1;
  }

  /** The question that must be answered before the step is shown. */
  get openQuestion() {
    return this.answers.has(this.step) ? null : this.tour.steps[this.step - 1]?.question;
  }

  /** The number of steps whose effects are in the picture. A lesson does not show the final checks. */
  get shownSteps() {
    if (this.openQuestion) return this.step - 1;
    return this.tour.takeaway || this.isBranch ? Math.min(this.step, this.steps) : this.step;
  }

  /** @param {Version} version */
  load(version) {
    this.current = version;
    state.placements = version.run.placements;
    forget();
    learn(version.run.frames, version.run.operations);
  }

  /** @param {number} step @param {"play" | "end"} how */
  go(step, how) {
    this.step = Math.max(0, Math.min(step, this.steps + (this.isBranch ? 0 : 1)));
    const { key, panel } = this.tour.steps[this.step - 1] ?? {};
    Object.assign(state, { key: key ?? state.key, stepPanel: panel ?? null, selected: [] }, this.revealedParts());
    this.showScene(this.shownSteps === this.step ? how : "end");
    if (this.entry && !this.isBranch) {
      navigate({ [this.tour.takeaway ? "lesson" : "scenario"]: this.entry.name, step: String(this.step) });
    }
  }

  /** A branch shows the same parts of the page as the step where it left the script. */
  revealedParts() {
    const { reveals, steps } = /** @type {Tour} */ (this.original.run.tour);
    const shown = steps.slice(0, Math.min(this.shownSteps, this.shared));
    return {
      isGradual: reveals.length > 0 || steps.some((step) => step.reveals.length > 0),
      revealed: [...reveals, ...shown.flatMap((step) => [...step.reveals, step.panel ?? ""])],
    };
  }

  /** @param {"play" | "end"} how */
  showScene(how) {
    const { frames, steps } = this.current.run;
    const { messages, operations } = withConditions(this.current.run);
    const count = this.shownSteps;
    const span = steps[count - 1] ?? { from_us: steps[0].from_us, until_us: steps[0].from_us, frame: 0 };
    const started = steps.slice(0, count).filter(({ operation }) => operation !== null).length;
    const first = frames.findIndex((frame) => frame.step >= count);
    const scene = {
      fromUs: span.from_us,
      untilUs: span.until_us,
      frames: frames.slice(0, span.frame + 1),
      firstFrame: Math.min(first, span.frame),
      messages,
      operations: operations.slice(0, started),
      mayArrive: () => false,
    };
    state.nextOperation = this.openQuestion ? operations[steps[count].operation ?? -1] : undefined;
    playback.show(scene, how);
    drawTour(this);
  }

  /** @param {number} by */
  move(by) {
    if (by > 0 && this.openQuestion) this.answer(-1);
    else if (by < 0 || this.step < this.steps + (this.isBranch ? 0 : 1))
      this.go(this.step + by, by > 0 ? "play" : "end");
  }

  /** @param {number} choice */
  answer(choice) {
    if (choice >= 0 && this.tour.steps[this.step - 1].question?.options.length) {
      this.choose(new Map([[this.step, choice]]));
      return;
    }
    this.answers.set(this.step, choice);
    this.go(this.step, "play");
  }

  /** Runs the tour again with other options. @param {Map<number, number>} choices by step */
  async choose(choices) {
    const steps = this.tour.steps.map((step, index) => withOption(step, choices.get(index + 1) ?? -1));
    const [tour, step] = [{ ...this.tour, steps }, this.step];
    const run = await simulate("scenario", script(tour), state.showsGossip).catch(report);
    if (!run || state.source !== this) return;
    this.original = { kind: "scenario", text: script(tour), run: { ...run, tour } };
    this.load(this.original);
    this.answers = new Map([...this.answers, ...choices]);
    this.go(step, "play");
  }

  async refresh() {
    const version = this.current;
    if (state.showsGossip && !version.run.messages.some(({ key }) => key === null)) {
      const run = await simulate(version.kind, version.text, true).catch(report);
      version.run = { ...(run ?? version.run), tour: version.run.tour };
    }
    if (state.source === this) this.showScene("play");
  }

  /** @param {string[]} words */
  quote = (words) => words.map(quoted);

  /** @param {string} line */
  run(line) {
    // Strip line numbers from errors, since the user has not seen the generated script.
    this.latest = this.latest
      .then(() => this.branch(line))
      .catch((error) => ({
        out: "",
        err: messageOf(error).replace(/^line \d+, column \d+: | on line \d+/g, ""),
        ok: false,
      }));
    return this.latest;
  }

  /** @param {string} line */
  async branch(line) {
    if (state.source !== this) throw new Error("cancelled");
    const kept = Math.min(this.shownSteps, this.steps);
    const { from_us, until_us } = this.current.run.steps[Math.max(0, kept - 1)];
    const ms = Math.floor((kept ? until_us : from_us) / 1000) + 1;
    if (ms > BRANCH_START_MAX_MS)
      throw new Error("This simulation has run for almost an hour, its limit. Reload the page to start over.");
    const text = `${script(this.tour, kept)}# Your own step.\nat ${ms}ms ${line}\n`;
    const run = await simulate("branch", text, state.showsGossip);
    if (run.step_error || run.steps.length <= kept + 1) throw new Error(run.step_error ?? findings(run));
    this.shared = Math.min(this.shared, kept);
    this.load({ kind: "branch", text, run });
    this.go(kept + 1, "play");
    const ending = run.operations[run.steps[kept].operation ?? -1]?.ending;
    return { out: plainResponse(ending?.response ?? ""), err: "", ok: !ending || ending.verdict === "ok" };
  }

  leaveBranch() {
    const step = this.shared;
    this.shared = Infinity;
    this.load(this.original);
    for (const id of ["last-command", "key-answer"]) setText(id, "");
    this.go(step, "end");
  }

  save() {
    const href = URL.createObjectURL(new Blob([script(this.tour)]));
    html("a", { href, download: "experiment.scenario" }).click();
    URL.revokeObjectURL(href);
  }
}

/** @param {"tour" | "sandbox"} kind @param {string | Blob} text @param {CatalogEntry} [entry] */
async function open(kind, text, entry) {
  const run = await simulate("scenario", text).catch(report);
  if (!run?.tour) return null;
  const source = new TourSource(kind, { kind: "scenario", text, run }, entry);
  playback.clear();
  const key = run.tour.steps.find(({ key }) => key)?.key ?? "cart";
  switchTo(source, { key, isComposing: kind === "sandbox", ...source.revealedParts() });
  source.load(source.original);
  return source;
}

/** @param {CatalogEntry} entry @param {number} step */
export async function openTour(entry, step = 0) {
  (await open("tour", entry.script, entry))?.go(step, "play");
}

/** @param {File} file */
export async function openFile(file) {
  const source = await open("tour", file);
  if (source) navigate({});
  source?.go(0, "end");
}

/** @param {boolean} isWelcome */
export async function openSandbox(isWelcome) {
  const source = await open("sandbox", SANDBOX);
  if (source) state.isWelcome = isWelcome;
  source?.go(0, "end");
}

let showedAll = state.showsAll;

subscribe(() => {
  if (showedAll !== state.showsAll && state.source instanceof TourSource) drawTour(state.source);
  showedAll = state.showsAll;
});
