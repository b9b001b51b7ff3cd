// The state that all panels draw from.

export const state = {
  /** @type {Source | null} */
  source: null,
  /** @type {Snapshot} */
  snapshot: { nodes: [], faults: [], ring: null, keys: [] },
  /** Earlier snapshots and the present one, each with its time as text. @type {[string, Snapshot][]} */
  history: [],
  /** By the numbers that snapshots use. @type {Placement[]} */
  placements: [],
  /** The name of the key that is watched. */
  key: "",
  /** The names of the selected nodes. @type {string[]} */
  selected: [],
  /** @type {Traffic[]} */
  traffic: [],
  /** Of the live nodes only. @type {LoadReport | null} */
  load: null,
};

/** @type {(() => void)[]} */
const panels = [];

/** @param {() => void} draw is called after every change */
export function subscribe(draw) {
  panels.push(draw);
}

/** @param {Partial<typeof state>} changes */
export function change(changes) {
  Object.assign(state, changes);
  state.selected = state.selected.filter((name) => members().some((node) => node.name === name));
  for (const draw of panels) draw();
}

/** The nodes that have not left. */
export const members = () => state.snapshot.nodes.filter((node) => node.process !== "left");

export const watchedKey = (snapshot = state.snapshot) => snapshot.keys.find((key) => key.name === state.key);

/** A node's colour. Steps of the golden angle keep neighbours apart. @param {string} name */
export function hue(name) {
  const number = Number(
    name.match(/^n(\d+)$/)?.[1] ?? state.snapshot.nodes.findIndex((node) => node.name === name) + 1,
  );
  return Math.round(125 + number * 137.5) % 360;
}
