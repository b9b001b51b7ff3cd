// The state that all panels draw from.

export const state = {
  /** @type {Source | null} */
  source: null,
  /** @type {Snapshot} */
  snapshot: { nodes: [], faults: [], ring: null, keys: [] },
  /** Earlier snapshots and the current one, each with its formatted time. @type {[string, Snapshot][]} */
  history: [],
  /** Indexed by the placement numbers in snapshots. @type {Placement[]} */
  placements: [],
  /** The watched key, which the key inspector shows. */
  key: "",
  /** The names of the selected nodes. @type {string[]} */
  selected: [],
  /** @type {Traffic[]} */
  traffic: [],
  /** Only set for the live nodes. @type {LoadReport | null} */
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

/** A node's colour. Stepping by the golden angle gives neighbours distinct hues. @param {string} name */
export function hue(name) {
  const number = Number(
    name.match(/^n(\d+)$/)?.[1] ?? state.snapshot.nodes.findIndex((node) => node.name === name) + 1,
  );
  return Math.round(125 + number * 137.5) % 360;
}
