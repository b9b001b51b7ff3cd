// The words for a message, in the picture and in the sequence diagram.

import { valueText } from "./copies.js";
import { abridged } from "./dom.js";
import { ballotText } from "./vectors.js";

/** What each message does, by label or else by purpose. @type {Record<string, string>} */
const MEANINGS = {
  request: "A client sends a request to the node that it is connected to.",
  response: "The node answers the client.",
  committed:
    "Enough replicas have the write on disk. The coordinator's own disk counts, but is not always the fastest.",
  "not applied": "The node answers that the write has changed nothing.",
  "retry failed": "This attempt has changed nothing, but the outcome of an earlier one is still unknown.",
  unavailable: "The node answers that it cannot reach enough replicas.",
  unknown: "The node answers that it does not know whether the write will take effect.",
  forward: "A node that is not a replica passes the request to one, and relays its answer.",
  replicate: "The coordinator sends the new record to another replica.",
  ack: "The receiver confirms that it has the record on disk.",
  read: "The coordinator asks another replica for its copy, and gets it back.",
  "has the same": "The replica's copy equals the coordinator's, so it only confirms a hash.",
  hint: "A replica is unreachable, so another node keeps the write for it as a hint.",
  "deliver hint": "A node with a hint sends it to every replica that it can reach, and keeps it until all have it.",
  "read repair": "The read found a stale replica, so the coordinator sends it the newer record.",
  "anti-entropy": "Two replicas found by anti-entropy that their copies differ, and exchange them.",
  compare:
    "Anti-entropy: a replica sends its hash of a range of slots. The first range has all slots that the two share.",
  equal: "Anti-entropy: the other replica has the same hash, and so the same data in that range.",
  differs: "Anti-entropy: the other replica has a different hash. It sends its hashes of the parts of the range.",
  offer: "Anti-entropy: a replica sends one hash for each of its records in the slot that differs.",
  "not now": "Anti-entropy: the other replica is busy, so the comparison will be repeated.",
  copy: "A node that is joining or recovering copies the record from a replica.",
  "propose GC": "A replica asks whether all the others have the tombstone too. Their replies are not drawn.",
  "commit GC": "All replicas have the tombstone, so they remove it.",
  prepare: "Paxos, phase 1: the coordinator asks the replicas to reject all ballots below this one.",
  promise: "Paxos, phase 1: the replica promises, and reports the value that it has.",
  accept: "Paxos, phase 2: the coordinator proposes the new value.",
  accepted: "Paxos, phase 2: the replica accepts it. With a majority, the value is chosen.",
  rejected: "Paxos: the replica has already promised this higher ballot.",
  refused: "The replica cannot take part, for example because it is recovering.",
  gossip: "Heartbeats detect failures, and gossip spreads what each node knows about the others.",
};

/** @param {number} count @param {string} one @param {string} many */
const counted = (count, one, many) => `${count} ${count === 1 ? one : many}`;

/** @param {Flight} flight */
export function messageText({ message: { label, purpose, values, ballot, hashes, condition }, copies }) {
  const carried = abridged(values.map(valueText).join(" | "), 20);
  const verb = condition ? (values.length ? "put" : "delete") : label;
  const words = [
    label !== "value" && (label === "rejected" ? "no, promised" : verb),
    ballot && ballotText(ballot),
    carried,
    condition && abridged(condition, 20),
    hashes.length > 0 && `(${counted(hashes.length, "hash", "hashes")})`,
    copies > 1 && (purpose === "request" ? `(${counted(copies - 1, "retry", "retries")})` : `×${copies}`),
  ];
  return words.filter(Boolean).join(" ");
}

/** @param {Flight} flight */
export function messageMeaning({ message: { label, purpose }, fate, copies }) {
  const repeated =
    purpose === "request"
      ? ` It did not succeed, so the client retried ${counted(copies - 1, "time", "times")}.`
      : ` It was sent ${copies} times${fate === "lost" ? ", and always lost" : ""}.`;
  const outcome = { arrived: "", lost: " It was lost.", pending: " It is still in flight." }[fate];
  return (MEANINGS[label] ?? MEANINGS[purpose] ?? "") + (copies > 1 ? repeated : outcome);
}

/** Spells out a scenario's terse response, which could be read as naming a node. @param {string} response */
export const plainResponse = (response) =>
  response.replace(
    /^committed by (\d+)/,
    (_, count) => `committed once ${count} ${count === "1" ? "replica" : "replicas"} had it`,
  );
