// Questions about the network faults in a snapshot.

import { state } from "./store.js";

/** @param {string} from @param {string} to */
export const isCut = (from, to, { faults } = state.snapshot) =>
  faults.some((link) => link.cut && link.from === from && link.to === to);

/** The sides of a partition: groups of nodes with no traffic between them in either direction. */
export function sides(snapshot = state.snapshot) {
  const names = snapshot.nodes.filter(({ process }) => process !== "left").map(({ name }) => name);
  const cuts = new Set(snapshot.faults.filter(({ cut }) => cut).map(({ from, to }) => `${from} ${to}`));
  const left = new Set(names);
  const groups = [];
  for (const first of left) {
    const reached = new Set([first]);
    for (const one of reached) {
      left.delete(one);
      for (const other of left) if (!cuts.has(`${one} ${other}`) || !cuts.has(`${other} ${one}`)) reached.add(other);
    }
    groups.push(names.filter((name) => reached.has(name)));
  }
  return groups;
}

/** @param {string} name */
export const isRunning = (name, { nodes } = state.snapshot) =>
  nodes.some((node) => node.name === name && node.process === "running");
