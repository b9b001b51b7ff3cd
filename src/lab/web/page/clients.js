// The clients in the picture: the node that each is connected to, its last operation, and its context.

import { replicas } from "./copies.js";
import { isExperiment, members, state } from "./store.js";

/** The clients that the user can act for. */
export const CAST = ["alice", "bob", "carol"];

/** The picture has one corner for each client. */
const SHOWN_MAX = 4;

/** @param {string} name */
export const displayName = (name) => (CAST.includes(name) ? name[0].toUpperCase() + name.slice(1) : name);

/**
 * Alice and Bob start at two replicas that are far apart, so that a line drawn between them leaves each a replica.
 * @param {string} client
 */
function defaultNode(client) {
  const names = members().map(({ name }) => name);
  const holders = names.filter((name) => replicas().some(({ node }) => node === name));
  /** @param {string} name */
  const distance = (name) => {
    const steps = Math.abs(names.indexOf(name) - names.indexOf(holders[0]));
    return Math.min(steps, names.length - steps);
  };
  const others = holders.slice(1).sort((one, other) => distance(other) - distance(one));
  return [holders[0], ...others][CAST.indexOf(client)] ?? holders[0] ?? names[0];
}

/** @param {string} name */
export function client(name) {
  const own = state.operations.filter((operation) => operation.client === name);
  const onKey = own.filter(({ key }) => key === state.key);
  const [latest, choice] = [own.at(-1), state.connections.get(name)];
  const candidates = [
    choice?.afterUs === latest?.started_us ? choice?.node : null,
    state.nextOperation?.client === name ? state.nextOperation.via : null,
    latest?.via,
    state.flights.findLast(({ from }) => from === `@${name}`)?.to,
    own.findLast(({ via }) => via)?.via,
  ];
  return {
    name,
    node: candidates.find((node) => members().some((member) => member.name === node)) ?? defaultNode(name),
    last: own.findLast(({ key }) => key === state.key || key === null),
    latestUs: latest?.started_us,
    context: onKey.findLast(({ ending }) => ending)?.context ?? [],
  };
}

/** The clients to draw: those that the user can act for and those in the scene, then the most recent others. */
export function shownClients() {
  if (!members().length) return [];
  const inScene = state.flights.flatMap(({ from, to }) => [from, to]).filter((party) => party.startsWith("@"));
  const recent = state.operations.slice(-50).filter(({ key }) => key === state.key || key === null);
  const names = new Set([
    ...(isExperiment() ? CAST : state.isComposing ? [state.client] : []),
    ...(state.nextOperation ? [state.nextOperation.client] : []),
    ...inScene.map((party) => party.slice(1)),
    ...recent.map(({ client }) => client).reverse(),
  ]);
  return [...names].slice(0, SHOWN_MAX).sort().map(client);
}
