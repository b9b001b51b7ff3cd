// Finds committed writes of the followed key whose last copy has been destroyed. If in doubt, it reports nothing.

import { followedKey, state } from "./store.js";
import { covers, hasReplaced, isSameDot } from "./vectors.js";

/** @type {Held} */
const NOTHING = { siblings: [], is_map: false, version_vector: [], promised: null, accepted: null, problem: null };

/** The copies that a frame shows. A node that has left has taken its disk with it. @param {Frame} frame */
function copiesIn({ snapshot }) {
  const held = followedKey(snapshot)?.held ?? {};
  return snapshot.nodes.flatMap(({ name, process }) => {
    const copy = process === "left" ? NOTHING : held[name];
    return copy && !copy.problem ? { node: name, copy, isRunning: process === "running" } : [];
  });
}

/** @typedef {ReturnType<typeof copiesIn>} Copies */

/** The siblings that vanished from a stopped node, when no other node had them. @param {Copies[]} frames */
function vanished(frames) {
  /** The copy that each node had when it last responded. @type {Map<string, Held>} */
  const known = new Map();
  /** The writes that running nodes have dropped, which is garbage collection. @type {Dot[]} */
  const collected = [];
  const found = frames.flatMap((copies, index) => {
    const dropped = copies.flatMap(({ node, copy, isRunning }) => {
      const gone = known.get(node)?.siblings.filter(({ dot }) => !covers(copy.version_vector, dot)) ?? [];
      const keptRunning = isRunning && frames[index - 1]?.some((before) => before.node === node && before.isRunning);
      known.set(node, copy);
      return gone.map((sibling) => ({ sibling, node, index, keptRunning }));
    });
    return dropped.filter(({ sibling: { dot, value }, keptRunning }) => {
      const isRunningWith = copies.some(({ copy, isRunning }) => isRunning && covers(copy.version_vector, dot));
      // A replica that has missed the end of a GC round keeps the tombstone, but no longer needs it.
      if (keptRunning && (value === null || !isRunningWith)) collected.push(dot);
      return state.history[index].snapshot.nodes.every(({ name }) => {
        const copy = known.get(name);
        return copy && !covers(copy.version_vector, dot);
      });
    });
  });
  return found.filter(({ sibling }) => !collected.some((dot) => isSameDot(dot, sibling.dot)));
}

/** Whether an operation writes this value. A long value is shown only in part. @param {Operation} operation @param {string | null} value */
function writes({ request }, value) {
  if (value === null) return request === "delete";
  const [written, [start, rest]] = [request.replace(/^(put|set|map put) /, ""), value.split(/… \((?=\d+ bytes\)$)/)];
  return written !== request && (rest ? written.startsWith(start) : written === value);
}

/** The losses since the latest committed write, each with the nodes that held the last copies. */
export function losses() {
  // A seed's run has too many frames for this, and its own checkers.
  if (state.source?.kind === "seed") return [];
  const operations = state.operations.filter(
    ({ key, request }) => key === state.key && /^(put|set|delete)/.test(request),
  );
  const isCommitted = (/** @type {Operation | undefined} */ operation) => operation?.ending?.verdict === "ok";
  const frames = state.history.map(copiesIn);
  const lost = vanished(frames).filter(({ sibling: { dot, value }, index }) => {
    const siblingIn = (/** @type {Copies} */ copies) =>
      copies.flatMap(({ copy }) => copy.siblings).find((sibling) => isSameDot(sibling.dot, dot));
    const first = frames.findIndex(siblingIn);
    const write = operations.findLast(
      (write) => write.started_us <= state.history[first].at_us && writes(write, value),
    );
    // A value that has expired looks like a tombstone.
    if (!isCommitted(write) || siblingIn(frames[first])?.value !== value) return false;
    if (operations.some((later) => isCommitted(later) && later.started_us > state.history[index].at_us)) return false;
    // The write may have been replaced before, or may turn up again.
    return !frames.some((copies, at) =>
      copies.some(({ copy }) => (at < index ? hasReplaced(copy, dot) : covers(copy.version_vector, dot))),
    );
  });
  return [...Map.groupBy(lost, ({ sibling }) => sibling.value)].map(([value, group]) => ({
    value,
    nodes: [...new Set(group.map(({ node }) => node))],
  }));
}
