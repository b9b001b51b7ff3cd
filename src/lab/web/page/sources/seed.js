// The data source for a randomised run. The user moves through it by event, with the slider, or by playing it.

import { byId, duration, html, input, setText, update } from "../dom.js";
import { drawSteps } from "../panels/steps.js";
import * as playback from "../playback.js";
import { addEntry, updateEntry } from "../routes.js";
import { state, switchTo } from "../store.js";
import { learn } from "../vectors.js";
import { findings, report, simulate } from "./simulation.js";

const TICK_MS = 100;
/** Browsers limit how often a page may change its URL. */
const BOOKMARK_MS = 200;
/** The scene at any moment has the messages of the last second, up to this many. */
const MESSAGES_MAX = 60;

/** @param {number} us */
const seconds = (us) => `${(us / 1e6).toFixed(1)} s`;

/** Rounds the durations in an event, which a trace gives to the microsecond. @param {string} text */
const rounded = (text) =>
  text.replace(/\b([\d.]+)(m?s)\b/g, (_, number, unit) => duration(number * (unit === "s" ? 1e6 : 1e3)));

/** @implements {Source} */
class SeedSource {
  /** @readonly */
  kind = "seed";
  nowUs = 0;
  timer = 0;
  bookmarkTimer = 0;
  bookmarkedMs = -Infinity;

  /** @param {Run} replay */
  constructor(replay) {
    this.replay = replay;
    this.endUs = replay.frames[replay.frames.length - 1].at_us;
  }

  run = () => Promise.reject(new Error("a run from a seed does not accept commands"));
  quote = () => [];

  refresh() {
    const { key, showsGossip, panel } = state;
    openSeed(String(this.replay.command), { key, us: this.nowUs, showsGossip, panel });
  }

  bookmark() {
    this.bookmarkedMs = performance.now();
    if (state.source === this)
      updateEntry({ seed: String(this.replay.command), key: state.key, at: String(this.nowUs / 1e6) });
  }

  /** The time of the first frame that can show an event. @param {{ at_us: number }} event */
  timeOf = ({ at_us }) =>
    Math.min(at_us + 3e5, this.replay.frames.find((frame) => frame.at_us > at_us)?.at_us ?? at_us);

  /** @param {number} by */
  move(by) {
    const times = this.replay.events.map(this.timeOf);
    this.jump(
      by > 0 ? (times.find((us) => us > this.nowUs) ?? Infinity) : (times.findLast((us) => us < this.nowUs) ?? 0),
    );
  }

  /** @param {number} us */
  jump(us) {
    this.pause();
    this.seek(us);
  }

  pause() {
    clearInterval(this.timer);
    this.timer = 0;
    setText("play", "Play");
  }

  toggle() {
    if (this.timer) return this.pause();
    if (this.nowUs >= this.endUs) this.seek(0);
    setText("play", "Pause");
    this.timer = setInterval(() => {
      if (state.source === this) this.seek(this.nowUs + 2000 * TICK_MS * playback.cursor.speed);
      if (state.source !== this || this.nowUs >= this.endUs) this.pause();
    }, TICK_MS);
  }

  /** @param {number} us */
  seek(us) {
    const { frames, messages, operations, events, traffic, command, trace_hash } = this.replay;
    const untilUs = Math.min(us, this.endUs);
    this.nowUs = untilUs;
    clearTimeout(this.bookmarkTimer);
    if (performance.now() - this.bookmarkedMs > BOOKMARK_MS) this.bookmark();
    else this.bookmarkTimer = setTimeout(() => this.bookmark(), BOOKMARK_MS);
    const recent = messages.filter(({ sent_us }) => sent_us <= untilUs && sent_us > untilUs - 1e6).slice(-MESSAGES_MAX);
    state.traffic = traffic.slice(0, Math.floor(untilUs / 1e6));
    const scene = {
      fromUs: recent[0]?.sent_us ?? untilUs,
      untilUs,
      frames: frames.filter(({ at_us }, index) => at_us <= untilUs || index === 0),
      firstFrame: 0,
      messages: recent,
      operations: operations.filter(({ started_us }) => started_us <= untilUs),
      mayArrive: () => false,
    };
    playback.show(scene, "end");
    input("time").value = String(untilUs / 1000);
    input("time").setAttribute("aria-valuetext", seconds(untilUs));
    const current = events.findLastIndex((event) => event.at_us <= untilUs);
    const event = events[current] ?? { at_us: 0, text: "The nodes are about to start." };
    update("guide-title", command, () => [html("code", {}, command)]);
    update("caption", [command, event], () => [
      html(
        "p",
        { class: "sentence" },
        html("b", { class: "accent" }, `At ${seconds(event.at_us)} `),
        rounded(event.text),
      ),
      html(
        "p",
        { class: "muted" },
        html("b", { class: this.replay.findings.length ? "bad" : "good" }, findings(this.replay)),
        " Trace hash ",
        html("code", { id: "trace-hash" }, trace_hash),
      ),
    ]);
    const items = events.map(({ at_us, text }) => [seconds(at_us), rounded(text)]);
    drawSteps(items, current, (item) => this.jump(this.timeOf(events[item])));
  }
}

/**
 * @param {string} line a seed, or a `starling sim` command line
 * @param {{ key?: string, us?: number, showsGossip?: boolean, panel?: string, isNewEntry?: boolean }} view
 */
export async function openSeed(line, { key = "", us, showsGossip = false, panel = "timeline", isNewEntry = false }) {
  const run = await simulate("seed", `${line}\n${key}`, showsGossip).catch(report);
  if (!run) return;
  const source = new SeedSource(run);
  if (isNewEntry) addEntry({ seed: String(run.command) });
  playback.clear();
  switchTo(source, { key: run.frames[0].snapshot.keys[0].name, placements: run.placements, showsGossip, panel });
  learn(run.frames);
  input("time").max = String(Math.ceil(source.endUs / 1e5) * 100);
  update("branch-actions", null, () => []);
  setText("next", "Next");
  for (const id of ["previous", "next"]) input(id).disabled = false;
  source.jump(us ?? run.frames.find((frame) => frame.snapshot.ring)?.at_us ?? 0);
  if (us === undefined) byId("next").focus();
}

byId("play").addEventListener("click", () => state.source instanceof SeedSource && state.source.toggle());

input("time").addEventListener("input", () => {
  if (state.source instanceof SeedSource) state.source.jump(input("time").valueAsNumber * 1000);
});
