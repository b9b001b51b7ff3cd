// The data source for the live nodes. It polls the lab only while they are being shown.

import { call, messageOf } from "./api.js";
import { setText } from "./dom.js";
import { change, state } from "./store.js";

/** The delay between a response and the next poll. */
const POLL_MS = 400;
const SILENCE_MAX_MS = 15000;
const HISTORY_MAX = 20;

let key = "cart";
/** @type {Placement[]} */
const placements = [];
/** Recent snapshots in which the key or the ring changed. @type {[string, Snapshot][]} */
let history = [];
/** Skips the rest of the delay before the next poll. */
let pollNow = () => {};
/** The keys for which the lab has returned a context to this page, quoted as in commands. */
const withContext = new Set();

/** Commands are sent one at a time. Otherwise they could use up the browser's connections and block polling. */
let latest = Promise.resolve({ out: "", err: "", ok: true });

/** Quotes a word using shell syntax. @param {string} word */
const quoted = (word) => (/^[\p{L}\p{N}_./:@~-]+$/u.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** @type {Source} */
const live = {
  kind: "live",
  async run(line) {
    const send = () => call("command", line);
    latest = latest.then(send, send);
    const reply = await latest;
    if (reply.ok && / {2}context=[\w-]+$/.test(reply.out)) {
      withContext.add(line.match(/^\s*\w+\s+(?:-- )?((?:'[^']*'|\\'|\S)+)/)?.[1]);
    }
    pollNow();
    return reply;
  },
  watch(name) {
    key = name;
    change({ key });
    pollNow();
  },
  operation(verb, keyAndValue, isBlind) {
    const words = keyAndValue.map(quoted);
    const mayBeOption = keyAndValue.some((word) => /^(-|if-)/i.test(word));
    const hasContext = verb !== "get" && !isBlind && withContext.has(words[0]);
    return [verb, ...(mayBeOption ? ["--"] : []), ...words, ...(hasContext ? ["context=last"] : [])];
  },
};

async function poll() {
  /** @type {{ snapshot: Snapshot, load: LoadReport }} */
  const { snapshot, load } = await call("state", key, AbortSignal.timeout(SILENCE_MAX_MS));
  for (const number of [snapshot.ring?.placement, snapshot.ring?.next]) {
    if (typeof number === "number") placements[number] ??= await call("placement", String(number));
  }
  const last = history.at(-1)?.[1];
  if (JSON.stringify([last?.keys, last?.ring]) !== JSON.stringify([snapshot.keys, snapshot.ring])) {
    history = [...history.slice(-HISTORY_MAX), [new Date().toLocaleTimeString("en-GB"), snapshot]];
  }
  if (state.source === live) change({ snapshot, history, load, traffic: load.traffic });
}

export function showLive() {
  if (state.source === live) return;
  const snapshot = { nodes: [], faults: [], ring: null, keys: [] };
  change({ source: live, key, snapshot, placements, history: [], traffic: [] });
  pollNow();
}

export async function keepPolling() {
  for (;;) {
    if (state.source === live && !document.hidden) {
      const problem = await poll().then(() => "", messageOf);
      if (problem || document.body.classList.contains("stale")) setText("problem", problem);
      document.body.classList.toggle("stale", problem !== "");
    }
    await new Promise((resolve) => {
      pollNow = () => resolve(null);
      setTimeout(pollNow, POLL_MS);
    });
  }
}
