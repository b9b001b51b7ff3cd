// Plays a scene in slow motion. A cursor moves along the schedule, and the store gets the state at the cursor.

import { shows } from "./parts.js";
import { interpolate, schedule } from "./schedule.js";
import { change, state } from "./store.js";
import { learnBallots } from "./vectors.js";

const BEAT_MS = 750;
/** A longer animation is played faster. */
const BEATS_AT_NORMAL_SPEED = 14;
/** A node's frame is taken up to this long after the message that changed it. */
const FRAME_LAG_US = 450_000;

/** The labels of the messages whose receiver stores a record at once. */
const STORED = /^((forward )?(put|delete)|replicate|prepare|accept|(deliver )?hint|read repair|anti-entropy|copy)$/;

/** @type {Scene | null} */
let scene = null;
/** @type {import("./schedule.js").Schedule} */
let plan = { flights: [], anchors: [[0, 0]], beats: 0 };
let [animation, published] = [0, ""];

export const cursor = {
  beat: 0,
  isPaused: false,
  /** The factor that the user has chosen. */
  speed: 1,
  /** The id of the message that the user has stepped to. @type {number | null} */
  focus: null,
};

/** @type {(() => void)[]} */
const listeners = [];

/** @param {() => void} draw is called whenever the cursor moves */
export function onTick(draw) {
  listeners.push(draw);
}

/** @param {Frame[]} frames @param {number} us */
const indexAt = (frames, us) =>
  Math.max(
    0,
    frames.findLastIndex((frame) => frame.at_us <= us),
  );

/**
 * The first frame after the latest played message that made a node store something. Live nodes are polled, so that
 * frame may be much later than the message.
 * @param {Frame[]} frames @param {string} node
 */
function indexAfterStore(frames, node) {
  const stored = plan.flights.findLast(
    ({ to, fate, end, message }) =>
      to === node && fate === "arrived" && end <= cursor.beat && STORED.test(message.label),
  );
  return stored ? frames.findIndex(({ at_us }) => at_us >= Number(stored.message.arrived_us)) : 0;
}

/** Puts the state at the cursor into the store. Each node and client changes when its messages arrive. */
function publish() {
  if (!scene) return;
  const { frames, firstFrame, operations, untilUs } = scene;
  const isOver = cursor.beat >= plan.beats;
  const nowUs = isOver ? untilUs : interpolate(plan.anchors, 0, cursor.beat);
  const index = isOver ? frames.length - 1 : Math.max(firstFrame, indexAt(frames, nowUs));
  const awaited = plan.flights.filter(
    ({ fate, end, message }) => fate === "arrived" && end > cursor.beat && message.key,
  );
  const signature = `${index} ${awaited.length} ${isOver}`;
  if (signature === published) return;
  published = signature;
  /** The time up to which a party has handled its messages. @param {string} party */
  const timeOf = (party) => {
    const arrivals = awaited.filter(({ to }) => to === party).map(({ message }) => Number(message.arrived_us) - 1);
    return Math.min(untilUs, nowUs + FRAME_LAG_US, ...arrivals);
  };
  /** @param {Key} key @returns {Key} */
  const atCursor = (key) => {
    const copies = Object.entries(key.held).map(([node, held]) => {
      const then = frames[Math.max(indexAt(frames, timeOf(node)), indexAfterStore(frames, node))].snapshot.keys.find(
        ({ name }) => name === key.name,
      );
      return [node, then?.held[node] ?? held];
    });
    return { ...key, held: Object.fromEntries(copies) };
  };
  const { snapshot } = frames[index];
  change({
    nowUs,
    snapshot: isOver ? snapshot : { ...snapshot, keys: snapshot.keys.map(atCursor) },
    history: frames.slice(0, (isOver ? index : indexAt(frames, nowUs)) + 1),
    operations: operations.map((operation) =>
      operation.ending && operation.ending.at_us > (isOver ? untilUs : timeOf(`@${operation.client}`))
        ? { ...operation, ending: null, context: [] }
        : operation,
    ),
    flights: plan.flights,
  });
}

/** @param {number} beat */
function moveTo(beat) {
  cursor.beat = Math.min(beat, plan.beats);
  publish();
  document.body.toggleAttribute("data-playing", cursor.beat < plan.beats && !cursor.isPaused);
  for (const draw of listeners) draw();
}

/** Plays from a beat to the end. @param {number} beat */
export function playFrom(beat) {
  cancelAnimationFrame(animation);
  [cursor.focus, cursor.isPaused] = [null, false];
  if (matchMedia("(prefers-reduced-motion)").matches) return moveTo(Infinity);
  const speed = (cursor.speed * Math.max(1, (plan.beats - beat) / BEATS_AT_NORMAL_SPEED)) / BEAT_MS;
  const began = performance.now();
  const tick = () => {
    moveTo(beat + (performance.now() - began) * speed);
    if (cursor.beat < plan.beats) animation = requestAnimationFrame(tick);
  };
  tick();
}

/** How much of the scene has been played, from 0 to 1. */
export const progress = () => (cursor.beat < plan.beats ? cursor.beat / plan.beats : 1);

/** @param {number} beat */
export function pause(beat = cursor.beat) {
  cancelAnimationFrame(animation);
  cursor.isPaused = true;
  moveTo(beat);
}

/** Stops with a message in mid-flight. @param {Flight} flight */
export function focus(flight) {
  cancelAnimationFrame(animation);
  [cursor.focus, cursor.isPaused] = [flight.message.id, true];
  moveTo(flight.start + (flight.end - flight.start) * (flight.fate === "lost" ? 0.99 : 0.5));
}

/**
 * Loads a scene, and plays it, shows its end, or continues as if it had been loaded all along.
 * @param {Scene} next @param {"play" | "end" | "continue"} how
 */
export function show(next, how) {
  const before = plan;
  const messages = next.messages.filter(({ purpose }) => purpose !== "hashes" || shows("hashes"));
  [scene, plan, published] = [next, schedule({ ...next, messages }, state.key, state.showsGossip), ""];
  Object.assign(state, { sceneUs: next.fromUs, ballots: learnBallots(messages) });
  if (how !== "continue") return playFrom(how === "play" ? 0 : Infinity);
  const focused = plan.flights.find(({ message }) => message.id === cursor.focus);
  if (focused) return focus(focused);
  // The new schedule may be shifted, so measure the cursor from a message that both have.
  const starts = new Map(plan.flights.map(({ message, start }) => [message.id, start]));
  const common = before.flights.findLast(({ message, start }) => start <= cursor.beat && starts.has(message.id));
  const first = plan.flights.find(({ message }) => !before.flights.some((old) => old.message.id === message.id));
  const beat = common ? cursor.beat - common.start + Number(starts.get(common.message.id)) : 0;
  if (cursor.isPaused && common) return pause(beat);
  const isCaughtUp = cursor.beat >= Math.max(0, ...before.flights.map(({ end }) => end));
  playFrom(isCaughtUp ? (first?.start ?? Infinity) : Math.min(beat, first?.start ?? beat));
}

/** Drops the scene, before the page switches to another source. */
export function clear() {
  [scene, plan] = [null, { flights: [], anchors: [[0, 0]], beats: 0 }];
  playFrom(Infinity);
}
