// The copies of the watched key: which nodes hold one, in what role, and how the copies have changed.

import { nextOwners, owners } from "./placement.js";
import { state, watchedKey } from "./store.js";

/** @param {Held} held */
export const valuesText = (held) => held.siblings.map(({ value }) => value ?? "(deletion)").join(" | ");

/** Whether a node's version vector covers a write. @param {Held | undefined} held @param {Dot} dot */
function covers(held, dot) {
  const entry = held?.version_vector.find(({ actor }) => actor === dot.actor);
  return entry !== undefined && (entry.millis - dot.millis || entry.counter - dot.counter) >= 0;
}

/** Lists the current replicas, then the new ones, then other nodes that hold a record as a hint or for handover. */
export function copies(snapshot = state.snapshot) {
  const key = watchedKey(snapshot);
  if (!key) return [];
  const [now, next] = [owners(key.slot, snapshot), nextOwners(key.slot, snapshot)];
  const holders = Object.keys(key.held).filter((node) => key.held[node]?.siblings.length);
  return [...new Set([...now, ...next, ...holders])].map((node) => {
    const held = key.held[node];
    const keepsHints = snapshot.nodes.some(({ name, hints }) => name === node && hints > 0);
    const roles = now.includes(node) ? ["old replica", "replica"] : [keepsHints ? "hint" : "handover", "new replica"];
    const role = roles[Number(next.includes(node))];
    /** @param {string} owner */
    const lacks = (owner) => held?.siblings.some(({ dot }) => !covers(key.held[owner], dot));
    return { node, role, held, owedTo: role === "hint" ? now.filter(lacks) : [] };
  });
}

/** Describes how the key changed between two snapshots. @param {Snapshot} before @param {Snapshot} after */
export function changes(before, after) {
  const [old, key] = [watchedKey(before), watchedKey(after)];
  if (!old || !key) return [];
  const roles = new Map([...copies(before), ...copies(after)].map(({ node, role }) => [node, role]));
  /** @param {string} node */
  const describe = (node) => {
    const [was, is] = [old.held[node], key.held[node]];
    if (!was || !is || was.problem || is.problem || JSON.stringify(was.siblings) === JSON.stringify(is.siblings))
      return "";
    if (!is.siblings.length)
      return roles.get(node) === "replica" ? "dropped the record" : "handed it over to the replicas";
    if (roles.get(node) === "hint") return `stored ${valuesText(is)} as a hint`;
    if (is.siblings.length > 1) return `merged concurrent writes: ${valuesText(is)}`;
    return was.siblings.length ? `replaced ${valuesText(was)} with ${valuesText(is)}` : `stored ${valuesText(is)}`;
  };
  const lines = [...Map.groupBy(roles.keys(), describe)]
    .filter(([what]) => what)
    .map(([what, nodes]) => `${nodes.join(", ")} ${what}`);
  const [from, to] = [before, after].map((snapshot) => owners(key.slot, snapshot).sort().join(", "));
  return from && from !== to ? [...lines, `the key moved from ${from} to ${to}`] : lines;
}
