// The state that the picture and the panels draw from.

import { forgetShown } from "./dom.js";
import { recall } from "./preferences.js";

/** The state that belongs to one data source. It is reset when the source changes, so that nothing leaks. */
const fresh = () => ({
  /** @type {Source | null} */
  source: null,
  /** @type {Snapshot} */
  snapshot: { nodes: [], faults: [], zones: [], ring: null, keys: [] },
  /** The time of the snapshot, in microseconds. */
  nowUs: 0,
  /** When the current scene starts. */
  sceneUs: 0,
  /** The frames up to now. @type {Frame[]} */
  history: [],
  /** The operations that have started by now. @type {Operation[]} */
  operations: [],
  /** The operation that an open question is about. Its client is drawn already. @type {Operation | undefined} */
  nextOperation: undefined,
  /** The messages of the current scene. @type {Flight[]} */
  flights: [],
  /** Indexed by the placement numbers in snapshots. @type {Placement[]} */
  placements: [],
  /** The key that the page follows, and that the request form uses. */
  key: "cart",
  /** The names of the selected nodes. @type {string[]} */
  selected: [],
  /** The slot that the user clicked on the ring. @type {number | null} */
  slot: null,
  /** The client that the request form acts for. */
  client: "alice",
  /** The consistency level of the request form: "one", "majority", "all", "sloppy" or a number. */
  level: "one",
  /**
   * The nodes that the user connected clients to. Each choice holds until the client's next operation.
   * @type {Map<string, { node: string, afterUs: number | undefined }>}
   */
  connections: new Map(),
  /** Whether the request form is open. */
  isComposing: false,
  /** The panel that the user chose, and the one that the current step asks for. */
  panel: "messages",
  /** @type {string | null} */
  stepPanel: null,
  /** Whether the tour hides the parts of the page that it has not revealed yet. */
  isGradual: false,
  /** @type {string[]} */
  revealed: [],
  /** Whether the user has asked to see those parts anyway. */
  showsAll: recall("show-all") === "true",
  /** The Paxos ballots of the followed key, in ascending order. @type {string[]} */
  ballots: [],
  /** @type {Traffic[]} */
  traffic: [],
  /** Only set for the live nodes. @type {LoadReport | null} */
  load: null,
  /** Whether the first screen is shown instead of the panels. */
  isWelcome: false,
  showsGossip: false,
  /** Whether the URL already names another view. */
  isLeaving: false,
});

export const state = fresh();

/** @type {(() => void)[]} */
const views = [];

/** @param {() => void} draw is called after every change */
export function subscribe(draw) {
  views.push(draw);
}

let revision = 0;

/** Caches a function of the state until the next change. @template T @param {() => T} compute @returns {() => T} */
export function derived(compute) {
  /** @type {{ revision: number, result: T } | undefined} */
  let cached;
  return () => {
    if (cached?.revision !== revision) cached = { revision, result: compute() };
    return cached.result;
  };
}

/** @param {Partial<typeof state>} changes */
export function change(changes) {
  revision++;
  Object.assign(state, changes);
  state.selected = state.selected.filter((name) => members().some((node) => node.name === name));
  for (const draw of views) draw();
}

/** @param {Source} source @param {Partial<typeof state>} changes */
export function switchTo(source, changes = {}) {
  forgetShown();
  change({ ...fresh(), source, ...changes });
}

/** @param {string} key */
export function follow(key) {
  if (!key || key === state.key) return;
  change({ key, slot: null });
  state.source?.refresh();
}

/** The nodes that have not left. */
export const members = () => state.snapshot.nodes.filter((node) => node.process !== "left");

export const followedKey = (snapshot = state.snapshot) => snapshot.keys.find((key) => key.name === state.key);

/** Whether the user drives the cluster, as opposed to watching a script. */
export const isExperiment = () => state.source?.kind === "live" || state.source?.kind === "sandbox";

/** Blue, orange, green, pink, yellow, cyan, violet and red. */
const HUES = [255, 55, 150, 345, 100, 200, 300, 22];

/** A node's colour. Further nodes step by the golden angle, which keeps neighbours apart. @param {string} name */
export function hue(name) {
  const number = Number(
    name.match(/^n(\d+)$/)?.[1] ?? state.snapshot.nodes.findIndex((node) => node.name === name) + 1,
  );
  return HUES[number - 1] ?? Math.round(number * 137.5) % 360;
}
