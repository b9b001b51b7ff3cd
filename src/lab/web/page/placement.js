// Looks up the replicas of a slot.

import { state } from "./store.js";

export const SLOTS = 16384;

const FIRST_MEMBER = "0".charCodeAt(0);

/** @param {Placement | undefined} placement @param {number} slot */
export function replicasIn(placement, slot) {
  if (!placement) return [];
  const replicas = placement.owners.length / SLOTS;
  const characters = [...placement.owners.slice(slot * replicas, (slot + 1) * replicas)];
  return characters.map((character) => placement.members[character.charCodeAt(0) - FIRST_MEMBER]);
}

/** The current placement and the next one. They are the same unless a ring change is in progress. */
export function placements({ ring } = state.snapshot) {
  return ring ? [state.placements[ring.placement], state.placements[ring.next ?? ring.placement]] : [];
}

/** @param {number} slot */
export const replicasOf = (slot, snapshot = state.snapshot) => replicasIn(placements(snapshot)[0], slot);

/** @param {number} slot */
export const nextReplicasOf = (slot, snapshot = state.snapshot) => replicasIn(placements(snapshot)[1], slot);

/** A cheap way to detect a change of placement: the members, and the replicas of the first slots. */
export const fingerprint = () => placements().map((placement) => [placement.members, placement.owners.slice(0, 512)]);

/** @type {WeakMap<Placement, number[]>} */
const counted = new WeakMap();

/** @param {Placement | undefined} placement @param {string} name */
export function slotsOwned(placement, name) {
  if (!placement) return 0;
  if (!counted.has(placement)) {
    const counts = placement.members.map(() => 0);
    for (const character of placement.owners) counts[character.charCodeAt(0) - FIRST_MEMBER] += 1;
    counted.set(placement, counts);
  }
  return counted.get(placement)?.[placement.members.indexOf(name)] ?? 0;
}

/** The placements before and after the ring change in progress, or else the latest one. Empty if there was none. */
export function lastChange() {
  const { ring } = state.snapshot;
  if (!ring) return [];
  if (ring.next !== null) return placements();
  const earlier = state.history.findLast(({ snapshot }) => snapshot.ring && snapshot.ring.placement !== ring.placement);
  return earlier ? [placements(earlier.snapshot)[0], placements()[0]] : [];
}

/** The nodes that become replicas of a slot. @param {Placement[]} change @param {number} slot */
export function gainers([before, after], slot) {
  const old = replicasIn(before, slot);
  return replicasIn(after, slot).filter((name) => !old.includes(name));
}
