// Formats explanations: terms get their definitions, nodes their colours, and version vectors a code font.

import { html } from "./dom.js";
import { hue } from "./store.js";

/** Patterns and definitions. A longer term must come before any term that it starts with. */
const GLOSSARY = Object.entries({
  "version vectors?": "Labels a version. {n1: 2} means that it includes the first two writes that went through n1.",
  "fixed partitions?":
    "Another name for slots: parts of the data whose number never changes. It is unrelated to network partitions.",
  "hash trees?": "A tree in which each hash covers everything below it. Equal hashes mean equal data.",
  "sloppy quorums?": "A quorum in which hints on other nodes count, if too few replicas can be reached.",
  "read repair": "When a read finds a stale replica, its coordinator sends that replica the newer record.",
  "anti-entropy": "Background repair: replicas compare hashes of their data, and exchange the records that differ.",
  "repairs?": "Replicas send each other the records that one of them is missing, during reads or in the background.",
  "operation ids?": "A unique number that a client gives to a write, and repeats in every retry of it.",
  "rendezvous hashing":
    "Each node gets a pseudo-random score for each slot, and the best scores win. A new node changes no other node's scores.",
  "consistent hashing": "Any way to assign keys to nodes in which a new node moves only its own share of them.",
  failover: "Switching to a standby, or electing a new leader, after a failure.",
  "proposers?": "The node that runs a Paxos ballot for a client.",
  "split brain": "Both sides of a partition accept writes to the same key, each unaware of the other.",
  "replicas?": "One of the nodes that store a key. By default a key has three.",
  "coordinat(?:or|es?|ed)":
    "The coordinator is the replica that handles a request: it contacts the other replicas and answers the client.",
  "quorums?": "The number of replicas that must answer before a request succeeds.",
  "majorit(?:y|ies)": "More than half of a key's replicas, such as two of three.",
  "contexts?":
    "The version vector that a client got with its last read or write. It tells the store what the client has seen.",
  "siblings?": "Values of one key that were written concurrently. All are kept until a client merges them.",
  concurrent: "Two writes are concurrent if neither client had seen the other's write, whatever the clock says.",
  dominates: "Is at least as large in every entry, and so includes everything that the other version has.",
  "partitions?": "A network failure that splits the nodes into groups that cannot reach each other.",
  "hints?": "A write that another node keeps for an unreachable replica, and delivers later.",
  "tombstones?": "A record that says that a key was deleted. It is replicated like a value.",
  "slots?":
    "One of 16,384 groups of keys. The hash of a key determines its slot, and the slot determines its replicas.",
  ring: "All slots, drawn as a circle, and their assignment to nodes.",
  gossip: "Nodes tell a few others what they know about the members, until all of them know it.",
  "heartbeats?": "A small message that a node sends regularly, to find out whether another node answers.",
  Paxos: "A protocol in which a majority agrees on one value in two phases, prepare and accept.",
  "ballots?":
    "The number of one attempt to decide a value. A higher ballot overrides a lower one that has not finished.",
  "zones?": "A group of nodes that may fail together, such as a rack or a site.",
  "acks?": "An acknowledgement: the replica has the write on disk.",
  committed: "Stored on as many replicas as the client asked for.",
  "[rw]=one": "The client waits for one replica only. r is for reads, w for writes. The default is a majority.",
});

const TOKEN = new RegExp(
  `(\\{[^{}]*\\}|\`[^\`]*\`)|\\b(n\\d+)\\b|\\b(?:${GLOSSARY.map(([term]) => `(${term})`).join("|")})\\b`,
  "gi",
);

/** A node's name in its colour. @param {string} name */
export const badge = (name) => html("span", { class: "badge", "--hue": hue(name) }, name);

/** Formats a text. Each term is marked where it first appears. @param {string} text */
export function prose(text) {
  const [parts, explained] = [/** @type {(Node | string)[]} */ ([]), new Set()];
  let position = 0;
  for (const { 0: word, 1: code, 2: node, index, ...groups } of text.matchAll(TOKEN)) {
    const definition = GLOSSARY.find((_, number) => groups[number + 3])?.[1];
    if (explained.has(definition)) continue;
    if (definition) explained.add(definition);
    parts.push(text.slice(position, index));
    if (code) parts.push(html("code", { class: "whole" }, code.replaceAll("`", "")));
    else parts.push(node ? badge(node) : html("dfn", { tabindex: 0, "data-tip": definition }, word));
    position = index + word.length;
  }
  return [...parts, text.slice(position)];
}

/** A stored value. It is never passed through `prose`, because it is the user's text. @param {string} text */
export const value = (text) => html("bdi", { class: "value" }, text);
