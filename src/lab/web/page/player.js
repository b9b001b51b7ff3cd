// The player for simulated runs: moves by step or event, seeks with the slider, or plays automatically.

import { byId, html, input, setText, update } from "./dom.js";
import { change, state } from "./store.js";

const TICK_MS = 100;
/** The maximum number of ticks in which the frames of one step are played. */
const STEP_TICKS = 20;
/** While a tour plays, it pauses this long after each step so that the caption can be read. */
const READING_MS = 4000;

/** @type {Run} */
let run;
/** The current frame, and the playback time, which lies between that frame and the next. */
let [index, now] = [0, 0];
let [timer, isPlaying] = [0, false];

/** @param {number} ms */
const seconds = (ms) => `${(ms / 1000).toFixed(1)} s`;

const end = () => run.frames.length - 1;

/** The last frame of a step. @param {number} step */
const frameAfter = (step) =>
  Math.max(
    0,
    run.frames.findLastIndex((frame) => frame.step <= step),
  );

/** The next step to play. After a failed step, this is the final check. */
const nextStep = () => run.frames[Math.min(end(), frameAfter(run.frames[index].step) + 1)].step;

/** The number of steps started, and the time. During the final checks, returns the position just before them. */
export function position() {
  const last = frameAfter(run.tour?.steps.length ?? 0);
  return index > last
    ? { step: run.frames[last].step, ms: run.frames[last].at_ms }
    : { step: run.frames[index].step, ms: now };
}

/** Loads a run and makes it the page's data source. @param {Run} next @param {Source} source @param {string} key */
export function load(next, source, key) {
  run = next;
  pause();
  input("time").max = String(Math.ceil(run.frames[end()].at_ms / 100) * 100);
  Object.assign(state, { source, key, placements: run.placements, load: null, selected: [] });
  index = 0;
  show(0);
}

export function pause() {
  clearTimeout(timer);
  isPlaying = false;
  setText("play", "Play");
}

/** @param {number} frame @param {number} ms */
function show(frame, ms = run.frames[frame].at_ms) {
  const { step, snapshot } = run.frames[frame];
  const key = (step !== run.frames[index].step && run.tour?.steps[step - 1]?.key) || state.key;
  [index, now] = [frame, ms];
  input("time").value = String(now);
  input("time").setAttribute("aria-valuetext", seconds(now));
  setText("clock", seconds(now));
  change({
    snapshot,
    key,
    history: run.frames.slice(0, index + 1).map((earlier) => [seconds(earlier.at_ms), earlier.snapshot]),
    traffic: run.traffic.slice(0, Math.floor(now / 1000)),
  });
  if (run.tour) drawTour(run.tour, step);
  else drawEvents();
}

/** @param {number} ms */
export function seek(ms) {
  const time = Math.min(ms, run.frames[end()].at_ms);
  show(
    Math.max(
      0,
      run.frames.findLastIndex((frame) => frame.at_ms <= time),
    ),
    time,
  );
}

/** Shows the state after a step. @param {number} step */
export function showStep(step) {
  pause();
  show(frameAfter(step));
}

/** Plays the frames of a step. @param {number} step */
export function playStep(step) {
  const last = frameAfter(step);
  const first = matchMedia("(prefers-reduced-motion)").matches ? last : Math.min(last, frameAfter(step - 1) + 1);
  /** @param {number} frame */
  const tick = (frame) => {
    show(Math.min(frame, last));
    if (index < last) timer = setTimeout(tick, TICK_MS, frame + Math.ceil((last - first) / STEP_TICKS));
    else if (isPlaying && index < end()) timer = setTimeout(playStep, READING_MS, nextStep());
    else pause();
  };
  tick(first);
}

function playTime() {
  seek(now + 2 * TICK_MS);
  if (index < end()) timer = setTimeout(playTime, TICK_MS);
  else pause();
}

/** The time of the first frame that can show an event. @param {TimedText} event */
const timeOf = (event) =>
  Math.min(event.at_ms + 300, run.frames.find((frame) => frame.at_ms > event.at_ms)?.at_ms ?? event.at_ms);

function next() {
  pause();
  if (!run.tour) seek(run.events.map(timeOf).find((ms) => ms > now) ?? Infinity);
  else playStep(nextStep());
}

function previous() {
  pause();
  if (!run.tour) seek(run.events.map(timeOf).findLast((ms) => ms < now) ?? 0);
  else showStep(run.frames[index].step - 1);
}

/** @param {string} label @param {string} sentence */
function drawCaption(label, sentence, command = "", answer = "") {
  update("caption", [label, sentence, command, answer], () => [
    html("p", { class: "sentence" }, html("b", { class: "accent" }, `${label} `), sentence),
    html("p", {}, html("code", {}, command), answer && html("b", {}, ` → ${answer}`)),
  ]);
}

/** @param {string[][]} items pairs of command and remark @param {number} current @param {(item: number) => void} go */
function drawList(items, current, go) {
  update("steps", [items, current], () => {
    queueMicrotask(() => {
      const [list, item] = [byId("steps"), /** @type {HTMLElement} */ (byId("steps").children[current])];
      list.scrollTop = (item?.offsetTop ?? 0) - list.clientHeight / 2;
    });
    return items.map(([command, remark], item) => {
      const attributes = {
        type: "button",
        "data-id": item,
        tabindex: -1,
        "aria-current": item === current && "step",
        click: () => go(item),
      };
      return html(
        "li",
        {},
        html("button", attributes, html("code", {}, command), html("span", { class: "muted" }, ` ${remark}`)),
      );
    });
  });
}

/** @param {Tour} tour @param {number} step */
function drawTour({ steps, title }, step) {
  const answers = steps.map(({ is_request }, number) => {
    const answer = run.answers[number];
    if (number >= step) return "";
    // The next step may start before this one gets its response.
    if (answer && answer.at_ms > now && index === frameAfter(step)) return `later: ${answer.text}`;
    return answer && answer.at_ms <= now ? answer.text : is_request ? "in flight…" : "";
  });
  if (step === 0) drawCaption("Tour", `${title} At any step you can inject your own faults or write a key.`);
  else if (step > steps.length)
    drawCaption("The end", `All faults are healed, and every key is read from all replicas. ${findings(run)}`);
  else
    drawCaption(
      `Step ${step} of ${steps.length}`,
      steps[step - 1].explanation,
      steps[step - 1].command,
      answers[step - 1],
    );
  const items = steps.map(({ command }, number) => [command, answers[number] && `→ ${answers[number]}`]);
  drawList(items, step - 1, (item) => showStep(item + 1));
}

function drawEvents() {
  const current = run.events.findLastIndex((event) => event.at_ms <= now);
  const event = run.events[current] ?? { at_ms: 0, text: "The nodes are about to start." };
  drawCaption(`At ${seconds(event.at_ms)}`, event.text);
  drawList(
    run.events.map(({ at_ms, text }) => [seconds(at_ms), text]),
    current,
    (item) => {
      pause();
      seek(timeOf(run.events[item]));
    },
  );
}

/** @param {Run} run */
export const findings = (run) => run.findings.join("; ") || "The checkers found no violation.";

byId("next").addEventListener("click", next);
byId("previous").addEventListener("click", previous);

byId("play").addEventListener("click", () => {
  const wasPlaying = isPlaying;
  pause();
  if (wasPlaying) return;
  if (index === end()) show(0);
  isPlaying = true;
  setText("play", "Pause");
  if (run.tour) playStep(nextStep());
  else playTime();
});

input("time").addEventListener("input", () => {
  pause();
  seek(input("time").valueAsNumber);
});

document.addEventListener("keydown", (event) => {
  const isTyping = /** @type {Element} */ (event.target).closest("input, select, dialog");
  if (state.source?.kind === "live" || isTyping || event.altKey || event.metaKey || event.ctrlKey) return;
  if (event.key === "ArrowRight") next();
  if (event.key === "ArrowLeft") previous();
});
