// Finds committed writes of the followed key whose last copy has been destroyed.

import { followedKey, state } from "./store.js";
import { covers, hasReplaced } from "./vectors.js";

/** @type {Held} */
const NOTHING = { siblings: [], version_vector: [], promised: null, accepted: null, problem: null };

/** @param {Frame | undefined} frame @param {string} node */
const processOf = (frame, node) => frame?.snapshot.nodes.find(({ name }) => name === node)?.process;

/** The copies that a frame shows. A node that has left has taken its disk with it. @param {Frame} frame */
function copiesIn({ snapshot }) {
  const held = followedKey(snapshot)?.held ?? {};
  return snapshot.nodes.flatMap(({ name, process }) => {
    const copy = process === "left" ? NOTHING : held[name];
    return copy && !copy.problem ? { node: name, copy } : [];
  });
}

/** Whether an operation wrote this sibling. A long value is shown only in part. @param {Operation} operation @param {Sibling} sibling */
function wrote({ request }, { value }) {
  if (value === null) return request === "delete";
  const [written, [start, length]] = [request.replace(/^(put|set) /, ""), value.split(/… \((?=\d+ bytes\)$)/)];
  return written !== request && (length ? written.startsWith(start) : written === value);
}

/** The siblings that vanished from a stopped node, when no other node was known to have them. */
function vanished() {
  /** The copy that each node had when it last responded. @type {Map<string, Held>} */
  const known = new Map();
  return state.history.flatMap((frame, index) => {
    const before = new Map(known);
    for (const { node, copy } of copiesIn(frame)) known.set(node, copy);
    return [...before].flatMap(([node, { siblings }]) => {
      const isStopped = processOf(frame, node) !== "running";
      // A running node drops a tombstone by garbage collection.
      const suspects = siblings.filter(
        ({ value }) => isStopped || (value !== null && processOf(state.history[index - 1], node) !== "running"),
      );
      return suspects
        .filter(({ dot }) => ![...known.values()].some(({ version_vector }) => covers(version_vector, dot)))
        .map((sibling) => ({ sibling, node, index }));
    });
  });
}

/** The losses since the latest committed write, each with the nodes that held the last copies. */
export function losses() {
  const writes = state.operations.filter(
    ({ key, request, ending }) => key === state.key && ending?.verdict === "ok" && /^(put|set|delete)\b/.test(request),
  );
  const lost = vanished().filter(({ sibling, index }) => {
    /** Whether a copy shows that the write was replaced, or has survived after all. @param {Held} copy @param {number} at */
    const excuses = (copy, at) =>
      at < index ? hasReplaced(copy, sibling.dot) : covers(copy.version_vector, sibling.dot);
    return (
      writes.some((write) => wrote(write, sibling)) &&
      writes.every(({ started_us }) => started_us <= state.history[index].at_us) &&
      !state.history.some((frame, at) => copiesIn(frame).some(({ copy }) => excuses(copy, at)))
    );
  });
  return [...Map.groupBy(lost, ({ sibling }) => sibling.value)].map(([value, group]) => ({
    value,
    nodes: [...new Set(group.map(({ node }) => node))],
  }));
}
