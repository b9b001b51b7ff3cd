// The data source for the live nodes. It polls the lab only while they are being shown.

import { call, messageOf } from "../api.js";
import { setText } from "../dom.js";
import { isCut, isRunning } from "../network.js";
import * as playback from "../playback.js";
import { currentQuery, updateEntry } from "../routes.js";
import { state, switchTo } from "../store.js";
import { learn } from "../vectors.js";

/** The delay between a response and the next poll. */
const POLL_MS = 400;
const SILENCE_MAX_MS = 15000;
const FRAMES_MAX = 500;
/** The scene shows the latest messages about the key, up to this many. */
const MESSAGES_MAX = 60;
/** Gossip is shown for this long. */
const GOSSIP_US = 4e6;
/** A message that could have arrived, but has not within this time, is shown as lost. */
const FLIGHT_MAX_US = 5e6;

/** The followed key, and the one whose messages the nodes were last asked to report. */
let [key, observedKey] = ["cart", ""];
/** @type {Placement[]} */
const placements = [];
/** The snapshots in which something changed, and the latest one. @type {Frame[]} */
let frames = [];
/** The scene starts with the user's last command, or when the page first looked. */
let [sceneUs, latestUs] = [0, 0];
/** Skips the rest of the delay before the next poll. */
let pollNow = () => {};

/** Commands are sent one at a time. Otherwise they could use up the browser's connections and block polling. */
let latest = /** @type {Promise<unknown>} */ (Promise.resolve());

/** Quotes a word using shell syntax. @param {string} word */
const quoted = (word) => (/^[\p{L}\p{N}_./:@~+-]+$/u.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** @returns {Promise<Observation>} */
async function observe() {
  const asked = key;
  const observation = await call(
    state.showsGossip ? "state+gossip" : "state",
    asked,
    AbortSignal.timeout(SILENCE_MAX_MS),
  );
  observedKey = asked;
  return observation;
}

/** @type {Source} */
const live = {
  kind: "live",
  async run(line) {
    const send = async () => {
      // The nodes must follow a key before a command uses it.
      if (observedKey !== key) await observe();
      sceneUs = latestUs;
      return call("command", line);
    };
    const reply = latest.then(send, send);
    latest = reply;
    return reply.finally(() => pollNow());
  },
  quote: (words) => [...(words.some((word) => /^(-|if-)/i.test(word)) ? ["--"] : []), ...words.map(quoted)],
  refresh() {
    key = state.key;
    live.bookmark();
    pollNow();
  },
  bookmark: () => updateEntry(currentQuery(), { key }),
};

/** The parts of a snapshot whose history the page shows. @param {Frame} [frame] */
function outline(frame) {
  const { nodes, keys, ring, faults, zones } = frame?.snapshot ?? {};
  return JSON.stringify([nodes?.map(({ process }) => process), keys, ring, faults, zones]);
}

async function poll() {
  const { at_us, snapshot, messages, operations, load } = await observe();
  for (const number of [snapshot.ring?.placement, snapshot.ring?.next]) {
    if (typeof number === "number") placements[number] ??= await call("placement", String(number));
  }
  if (state.source !== live) return;
  [sceneUs, latestUs] = [sceneUs || at_us, at_us];
  if (outline(frames.at(-1)) === outline(frames.at(-2))) frames.pop();
  frames = [...frames.slice(-FRAMES_MAX), { at_us, snapshot }];
  learn(frames.slice(-1));
  Object.assign(state, { load, traffic: load.traffic });
  const aboutKey = messages.filter((message) => message.key === key).slice(-MESSAGES_MAX);
  const gossip = messages.filter((message) => message.key === null && message.sent_us > at_us - GOSSIP_US);
  /** @param {Message} message */
  const mayArrive = ({ from, to, sent_us }) => {
    const then = frames.findLast((frame) => frame.at_us <= sent_us)?.snapshot ?? snapshot;
    return at_us - sent_us < FLIGHT_MAX_US && [then, snapshot].every((at) => !isCut(from, to, at) && isRunning(to, at));
  };
  const scene = { fromUs: sceneUs, untilUs: at_us, frames, firstFrame: frames.length - 1, operations, mayArrive };
  playback.show({ ...scene, messages: [...aboutKey, ...gossip] }, "continue");
}

/** @param {boolean} isWelcome */
export function showLive(isWelcome) {
  playback.clear();
  [sceneUs, key] = [0, history.state?.key ?? key];
  switchTo(live, { key, placements, isWelcome, isComposing: true });
  pollNow();
}

export async function keepPolling() {
  for (;;) {
    let isDue = false;
    pollNow = () => {
      isDue = true;
    };
    if (state.source === live && !document.hidden) {
      const problem = await poll().then(() => "", messageOf);
      if (problem || document.body.classList.contains("stale")) setText("problem", problem);
      document.body.classList.toggle("stale", problem !== "");
    }
    if (isDue) continue;
    await new Promise((resolve) => {
      pollNow = () => resolve(null);
      setTimeout(pollNow, POLL_MS);
    });
  }
}
