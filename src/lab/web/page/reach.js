// Predicts whether a write can reach its quorum, by the rules of protocol/replication/round.rs.

import { isCut, isRunning } from "./network.js";
import { nextReplicasOf, replicasOf } from "./placement.js";
import { members, state } from "./store.js";

/** Requests need replies, so a cut in either direction separates two nodes. @param {string} from @param {string} to */
const reaches = (from, to) => isRunning(to) && !isCut(from, to) && !isCut(to, from);

/**
 * Why a write cannot commit on these replicas, or "" if it can.
 * @param {string} via @param {string[]} replicas @param {string[]} coordinators @param {string[]} fallbacks
 */
function shortage(via, replicas, coordinators, fallbacks) {
  const majority = Math.floor(replicas.length / 2) + 1;
  const needed = { one: 1, majority, sloppy: majority, all: replicas.length }[state.level] ?? Number(state.level);
  const options = coordinators.map((node) => {
    const [copies, hints] = [replicas, fallbacks].map((nodes) => nodes.filter((other) => reaches(node, other)).length);
    return { node, copies, hints };
  });
  const { node, copies, hints } = options.reduce((best, next) =>
    next.copies + next.hints > best.copies + best.hints ? next : best,
  );
  if (Math.min(copies + hints, replicas.length) >= needed) return "";
  const who = node === via ? via : `${via} forwards the write to ${node}, which`;
  const others =
    state.level === "sloppy" ? ` and ${hints || "no"} other ${hints > 1 ? "nodes" : "node"} for hints` : "";
  return `${who} can reach ${copies} of the ${replicas.length} replicas${others}, and needs ${needed}.`;
}

/** Why a write at the form's level would not commit, or "" if nothing is in its way. @param {string} via @param {Key} [key] */
export function obstacle(via, key) {
  if (!isRunning(via)) return `${via} is not running, so it cannot answer.`;
  if (!key || !state.snapshot.ring) return "";
  // In the joint stage of a ring change, both the old and the new replicas must provide a quorum.
  const sets = [replicasOf(key.slot), ...(state.snapshot.ring.stage === "joint" ? [nextReplicasOf(key.slot)] : [])];
  const all = sets.flat();
  const coordinators = all.includes(via) ? [via] : all.filter((node) => reaches(via, node));
  if (!coordinators.length) return `${via} is not a replica, and cannot reach any.`;
  const fallbacks = members().flatMap(({ name }) => (state.level === "sloppy" && !all.includes(name) ? name : []));
  return sets.map((replicas) => shortage(via, replicas, coordinators, fallbacks)).find(Boolean) ?? "";
}
