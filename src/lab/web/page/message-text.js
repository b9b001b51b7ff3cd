// The words for a message, in the picture and in the sequence diagram.

import { valueText } from "./copies.js";
import { abridged } from "./dom.js";

/** What each message does, by label or else by purpose. @type {Record<string, string>} */
const MEANINGS = {
  request: "A client sends a request to the node that it is connected to.",
  response: "The node answers the client.",
  committed:
    "Enough replicas have the write on disk. The coordinator's own disk counts, but is not always the fastest.",
  forward: "A node that is not a replica passes the request to one, and relays its answer.",
  replicate: "The coordinator sends the new record to another replica.",
  ack: "The receiver confirms that it has the record on disk.",
  read: "The coordinator asks another replica for its copy, and gets it back.",
  "has the same": "The replica's copy equals the coordinator's, so it only confirms a hash.",
  hint: "A replica is unreachable, so another node keeps the write for it as a hint.",
  "deliver hint": "A node with a hint sends it to every replica that it can reach, and keeps it until all have it.",
  "read repair": "The read found a stale replica, so the coordinator sends it the newer record.",
  "anti-entropy": "Two replicas found by anti-entropy that their copies differ, and exchange them.",
  copy: "A node that is joining or recovering copies the record from a replica.",
  "propose GC": "A replica asks whether all the others have the tombstone too.",
  "commit GC": "All replicas have the tombstone, so they remove it.",
  prepare: "Paxos, phase 1: the coordinator asks the replicas to ignore older proposals.",
  promise: "Paxos, phase 1: the replica promises, and reports the value that it has.",
  accept: "Paxos, phase 2: the coordinator proposes the new value.",
  accepted: "Paxos, phase 2: the replica accepts it. With a majority, the value is chosen.",
  outvoted: "Paxos: the replica has already promised a newer proposal.",
  refused: "The replica cannot take part, for example because it is recovering.",
  gossip: "Heartbeats detect failures, and gossip spreads what each node knows about the others.",
};

/** @param {Message} message */
export function messageText({ label, values }) {
  const carried = abridged(values.map(valueText).join(" | "), 20);
  return label === "value" ? carried : `${label} ${carried}`.trim();
}

/** @param {Flight} flight */
export function messageMeaning({ message: { label, purpose }, fate, copies }) {
  const lost = copies > 1 ? ` It was sent ${copies} times, and always lost.` : " It was lost.";
  const outcome = { arrived: "", lost, pending: " It is still in flight." }[fate];
  return (MEANINGS[label] ?? MEANINGS[purpose] ?? "") + outcome;
}

/** Spells out a scenario's terse response, which could be read as naming a node. @param {string} response */
export const plainResponse = (response) =>
  response.replace(
    /^committed by (\d+)/,
    (_, count) => `committed once ${count} ${count === "1" ? "replica" : "replicas"} had it`,
  );
