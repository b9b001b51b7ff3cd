// The walk of two replicas down their hash trees, put together from the messages that have been played.

import { SLOTS } from "./placement.js";
import { cursor } from "./playback.js";
import { state } from "./store.js";

/**
 * A range of slots, with each replica's hash of it as far as the messages reveal them.
 * @typedef {{ first_slot: number, last_slot: number, hashes: (number | undefined)[], verdict: string }} TreeRange
 */

/** @param {{ first_slot: number, last_slot: number }} range */
export const slotsText = ({ first_slot: first, last_slot: last }) =>
  first === last ? `slot ${first}` : `slots ${first} to ${last}`;

/** @param {RangeHash} one @param {RangeHash} other */
const isSameRange = (one, other) => one.first_slot === other.first_slot && one.last_slot === other.last_slot;

/** The messages of the first session that found a difference, or else of the first one, as far as they have arrived. */
function session() {
  const flights = state.flights.filter(({ message, fate }) => message.purpose === "hashes" && fate === "arrived");
  const roots = flights.filter(({ message: { label, hashes } }) => {
    return label === "compare" && hashes[0].last_slot - hashes[0].first_slot === SLOTS - 1;
  });
  const sessions = roots.map((root) =>
    flights.slice(flights.indexOf(root)).filter(({ from, to, message }) => {
      const [asker, responder] = ["compare", "offer"].includes(message.label) ? [from, to] : [to, from];
      return asker === root.from && responder === root.to;
    }),
  );
  const answered = (/** @type {string} */ label) => sessions.find(([, reply]) => reply?.message.label === label);
  const own = answered("differs") ?? answered("equal") ?? sessions.at(0) ?? [];
  const last = own.findIndex(({ message }) => ["equal", "offer", "not now"].includes(message.label));
  return own.flatMap(({ message, end }, index) => ((last < 0 || index <= last) && end <= cursor.beat ? message : []));
}

export function hashWalk() {
  const messages = session();
  if (!messages.length) return null;
  const [
    {
      from,
      to,
      hashes: [root],
    },
    reply,
  ] = messages;
  const verdict = ["equal", "differs"].includes(reply?.label) ? reply.label : "";
  /** @type {TreeRange[][]} */
  const levels = [[{ ...root, verdict, hashes: [root.hash, verdict === "equal" ? root.hash : undefined] }]];
  messages.forEach(({ label, hashes }, index) => {
    if (label !== "differs" || hashes.length === 1) return;
    // The first replica asks again about exactly those parts whose hashes differ from its own.
    const asked = messages.at(index + 1)?.hashes;
    const level = hashes.map((range) => {
      const own = asked && (asked.find((other) => isSameRange(range, other)) ?? range);
      return { ...range, hashes: [own?.hash, range.hash], verdict: !own ? "" : own === range ? "equal" : "differs" };
    });
    levels.push(level);
  });
  return { nodes: [from, to], levels, records: messages.find(({ label }) => label === "offer")?.hashes.length };
}

/** @typedef {NonNullable<ReturnType<typeof hashWalk>>} Walk */
