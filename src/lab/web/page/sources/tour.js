// The data source for a scenario, which is shown step by step. A command creates a branch: the steps so far, and then
// that command. The sandbox is a tour of one step, in which the user only ever branches.

import { messageOf } from "../api.js";
import { withConditions } from "../conditions.js";
import { byId, html, setText } from "../dom.js";
import { withOption } from "../guide/outcomes.js";
import { drawTour } from "../guide/tour-card.js";
import { plainResponse } from "../message-text.js";
import * as playback from "../playback.js";
import { addEntry, currentQuery, updateEntry } from "../routes.js";
import { state, subscribe, switchTo } from "../store.js";
import { forget, learn } from "../vectors.js";
import { findings, report, simulate } from "./simulation.js";

const SANDBOX = "nodes 5\nkey cart owned by n1,n3,n4\nat 1s get cart via n1 as alice\n";

/** A run is limited to an hour, and needs time to settle after its last step. */
const BRANCH_START_MAX_MS = 57 * 60_000;

/** The largest file that the lab accepts. */
const FILE_MIB_MAX = 2;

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

/**
 * The input of a run. `tour` replaces the run's own, whose script has no questions.
 * @typedef {{ kind: string, text: string | ArrayBuffer, tour?: Tour }} Input
 */

/** @typedef {{ input: Input, run: Run }} Version */

/**
 * What the browser's history keeps of a tour. A built-in script is left out.
 * @typedef {Pick<TourSource, "step" | "shared" | "answers"> & { original?: Input, branch?: Input, key: string }} Bookmark
 */

/** @param {Input} input @returns {Promise<Version>} */
async function versionOf(input, withGossip = state.showsGossip) {
  const run = await simulate(input.kind, input.text, withGossip);
  return { input, run: { ...run, tour: input.tour ?? run.tour } };
}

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
    learn(version.run.frames);
  }

  /** @param {number} step @param {"play" | "end"} how @param {string} [key] in place of the step's own */
  go(step, how, key) {
    this.step = Math.max(0, Math.min(step, this.steps + (this.isBranch ? 0 : 1)));
    const stepPanel = this.tour.steps[this.step - 1]?.panel ?? null;
    Object.assign(state, { key: key ?? this.keyOfStep(), stepPanel, selected: [] }, this.revealedParts());
    this.showScene(this.shownSteps === this.step ? how : "end");
  }

  /** A scripted step is about the key that the script last used. The user's own fault keeps the followed key. */
  keyOfStep() {
    const { steps } = this.tour;
    if (this.step > this.shared) return steps[this.step - 1].key ?? state.key;
    const script = /** @type {Tour} */ (this.original.run.tour).steps;
    return (script.slice(0, this.step).findLast(({ key }) => key) ?? script.find(({ key }) => key))?.key ?? "cart";
  }

  bookmark() {
    const { step, shared, answers, original, current } = this;
    /** @type {Bookmark} */
    const saved = { step, shared, answers, key: state.key };
    if (original.input.text !== this.entry?.script) saved.original = original.input;
    if (this.isBranch) saved.branch = current.input;
    // The URL alone leads to the step where the branch left the script.
    updateEntry({ ...currentQuery(), ...(this.kind === "tour" && { step: String(Math.min(step, shared)) }) }, saved);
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
    this.bookmark();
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
    const version = await versionOf({ kind: "scenario", text: script(tour), tour }).catch(report);
    if (!version || state.source !== this) return;
    this.original = version;
    this.load(this.original);
    this.answers = new Map([...this.answers, ...choices]);
    this.go(step, "play");
  }

  async refresh() {
    const version = this.current;
    if (state.showsGossip && !version.run.messages.some(({ key }) => key === null)) {
      version.run = (await versionOf(version.input).catch(report))?.run ?? version.run;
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
        err: messageOf(error).replace(/^line \d+(, column \d+)?: | on line \d+/g, ""),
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
      throw new Error("This simulation has run for almost an hour, its limit. Press Start over.");
    const text = `${script(this.tour, kept)}# Your own step.\nat ${ms}ms ${line}\n`;
    const { input, run } = await versionOf({ kind: "branch", text });
    if (run.step_error || run.steps.length <= kept + 1) throw new Error(run.step_error ?? findings(run));
    this.shared = Math.min(this.shared, kept);
    this.load({ input, run });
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

/** @param {TourSource} source @param {Partial<typeof state>} changes */
function show(source, changes = {}) {
  const parts = source.revealedParts();
  playback.clear();
  switchTo(source, { level: parts.isGradual ? "majority" : "one", ...parts, ...changes });
  source.load(source.current);
}

/**
 * Shows a tour at the step in the URL, or as the browser's history has it.
 * @param {"tour" | "sandbox"} kind @param {string} text @param {Partial<typeof state>} changes @param {CatalogEntry} [entry]
 */
async function open(kind, text, changes, entry) {
  /** @type {Partial<Bookmark>} */
  const { original, branch, key, step = Math.trunc(Number(currentQuery().step)) || 0, ...rest } = history.state ?? {};
  const source = new TourSource(kind, await versionOf(original ?? { kind: "scenario", text }, false), entry);
  if (branch) source.current = await versionOf(branch, false);
  show(Object.assign(source, rest), changes);
  source.go(step, "play", key);
}

/** @param {CatalogEntry} entry */
export const openTour = (entry) => open("tour", entry.script, {}, entry);

/** @param {boolean} isWelcome */
export const openSandbox = (isWelcome) => open("sandbox", SANDBOX, { isWelcome, isComposing: true });

/** Shows the file that the browser's history has kept. */
export const reopenFile = () => open("tour", "", {});

/** @param {File} file */
export async function openFile(file) {
  if (file.size > FILE_MIB_MAX * 2 ** 20) throw new Error(`A scenario file may have up to ${FILE_MIB_MAX} MiB.`);
  const source = new TourSource("tour", await versionOf({ kind: "scenario", text: await file.arrayBuffer() }, false));
  addEntry({ file: file.name });
  show(source);
  source.go(0, "end");
}

byId("start-over").addEventListener("click", () => state.source instanceof TourSource && state.source.leaveBranch());

let showedAll = state.showsAll;

subscribe(() => {
  byId("start-over").hidden = !(
    state.source instanceof TourSource &&
    state.source.kind === "sandbox" &&
    state.source.isBranch
  );
  if (showedAll !== state.showsAll && state.source instanceof TourSource) drawTour(state.source);
  showedAll = state.showsAll;
});
