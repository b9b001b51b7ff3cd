// The copies of the followed key: which nodes hold one, in what role, and how the copies have changed.

import { isRunning } from "./network.js";
import { lastChange, nextReplicasOf, replicasIn, replicasOf } from "./placement.js";
import { followedKey, state } from "./store.js";
import { ahead, covers } from "./vectors.js";

/** @param {string | null} value `null` is a tombstone */
export const valueText = (value) => (value === null ? "tombstone" : value || "(empty)");

/** @param {Held} held */
export const entriesOf = (held) => held.siblings.flatMap(({ value }) => value ?? []);

/** @param {Held} held */
export const valuesText = (held) =>
  held.is_map
    ? `{${entriesOf(held).sort().join(", ")}}`
    : held.siblings.map(({ value }) => valueText(value)).join(" | ");

/** Lists the current replicas, then the new ones, then other nodes that hold a record as a hint or for handover. */
export function copies(snapshot = state.snapshot) {
  const key = followedKey(snapshot);
  if (!key) return [];
  const [now, next] = [replicasOf(key.slot, snapshot), nextReplicasOf(key.slot, snapshot)];
  const former = replicasIn(lastChange()[0], key.slot);
  const holders = Object.keys(key.held).filter((node) => key.held[node]?.siblings.length);
  return [...new Set([...now, ...next, ...holders])].map((node) => {
    const held = key.held[node];
    const keepsHints = !former.includes(node) || snapshot.nodes.some(({ name, hints }) => name === node && hints > 0);
    const roles = now.includes(node) ? ["old replica", "replica"] : [keepsHints ? "hint" : "handover", "new replica"];
    const role = roles[Number(next.includes(node))];
    /** @param {string} replica */
    const lacks = (replica) => held?.siblings.some(({ dot }) => !covers(key.held[replica]?.version_vector ?? [], dot));
    return { node, role, held, owedTo: role === "hint" ? now.filter(lacks) : [] };
  });
}

export const replicas = () => copies().filter(({ role }) => role.endsWith("replica"));

/** The replicas that are running and can read their copy. */
export const responding = () =>
  replicas().flatMap(({ node, held }) => (held && !held.problem && isRunning(node) ? { node, held } : []));

/** The replicas that respond, grouped by their version vector. */
export function versions() {
  const known = responding();
  const groups = Map.groupBy(known, ({ held }) => JSON.stringify(held.version_vector));
  return [...groups.values()].map((group) => ({ nodes: group.map(({ node }) => node).sort(), ...group[0].held }));
}

/** Two different versions: a concurrent pair if there is one, and otherwise the newer and the older. */
export function difference() {
  const all = versions();
  const pairs = all.flatMap((one) =>
    all.map((other) => ({ one, other, lead: ahead(one.version_vector, other.version_vector) })),
  );
  const compared = pairs
    .filter(({ lead }) => lead.length)
    .map((pair) => ({ ...pair, lag: ahead(pair.other.version_vector, pair.one.version_vector) }));
  return compared.find(({ lag }) => lag.length) ?? compared.at(0);
}

/** Describes how the key changed between two snapshots. @param {Snapshot} before @param {Snapshot} after */
export function changes(before, after) {
  const [old, key] = [followedKey(before), followedKey(after)];
  if (!old || !key) return [];
  const roles = new Map([...copies(before), ...copies(after)].map(({ node, role }) => [node, role]));
  /** @param {string} node */
  const describe = (node) => {
    const [was, is] = [old.held[node], key.held[node]];
    if (!was || !is || was.problem || is.problem || JSON.stringify(was.siblings) === JSON.stringify(is.siblings))
      return "";
    if (after.nodes.some(({ name, process }) => name === node && process === "down")) return "lost its disk";
    if (!is.siblings.length)
      return roles.get(node) === "replica" ? "dropped the record" : "handed it over to the replicas";
    if (roles.get(node) === "hint") return `stored ${valuesText(is)} as a hint`;
    if (is.is_map) return `updated the map to ${valuesText(is)}`;
    if (is.siblings.length > 1) return `kept concurrent writes as siblings: ${valuesText(is)}`;
    if (!was.siblings.length) return `stored ${valuesText(is)}`;
    return `replaced ${valuesText(was)} with ${valuesText(is)}, which is newer`;
  };
  const lines = [...Map.groupBy(roles.keys(), describe)]
    .filter(([what]) => what)
    .map(([what, nodes]) => `${nodes.join(", ")} ${what}`);
  const [from, to] = [before, after].map((snapshot) => replicasOf(key.slot, snapshot).sort().join(", "));
  return from && from !== to ? [...lines, `the key moved from ${from} to ${to}`] : lines;
}
