// The ring in detail: the way from a key to its replicas, the slots around it, and what a ring change moves.

import { abridged, grouped, headRow, html, row, update } from "../dom.js";
import { shownPanel } from "../parts.js";
import { fingerprint, gainers, lastChange, placements, replicasIn, SLOTS, slotsOwned } from "../placement.js";
import { badge, prose, value } from "../prose.js";
import { followedKey, hue, state, subscribe } from "../store.js";

/** The table shows this many slots on each side of the chosen one. */
const NEIGHBOURS = 2;

/** @param {Placement[]} change @param {number} chosen */
function drawSlots([before, after], chosen) {
  const slots = Array.from({ length: 2 * NEIGHBOURS + 1 }, (_, index) => (chosen + index - NEIGHBOURS + SLOTS) % SLOTS);
  /** @param {number} slot */
  const cell = (slot) => {
    const [old, now] = [replicasIn(before, slot), replicasIn(after, slot)];
    const gone = old.filter((name) => !now.includes(name));
    const parts = now.map((name) => html("div", {}, !old.includes(name) && html("s", {}, gone.shift()), badge(name)));
    return html("div", { class: slot === chosen ? "slot chosen" : "slot" }, parts);
  };
  return [headRow(["slot", ...slots.map(String)]), row(["replicas", ...slots.map(cell)])];
}

/** @param {Placement[]} change */
function movesText(change) {
  const ring = state.snapshot.ring;
  if (!change.length)
    return "A hash ranks the nodes separately for each slot, and the best become its replicas. Neighbouring slots are unrelated, and every node gets about the same share. Click a node to see its slots on the ring.";
  let moved = 0;
  for (let slot = 0; slot < SLOTS; slot++) moved += gainers(change, slot).length;
  const share = `${grouped(moved)} of ${grouped(change[1].owners.length)} slot copies (${Math.round((100 * moved) / change[1].owners.length)} %)`;
  return ring?.next === null
    ? `The last change moved ${share}. The ring highlights a sample of them.`
    : `The ring is changing (${ring?.stage}): ${share} move to another node. The ring highlights a sample of them.`;
}

/** @param {Placement[]} change */
function drawShares([before, after]) {
  return [...new Set([...before.members, ...after.members])]
    .sort((one, other) => one.localeCompare(other, "en", { numeric: true }))
    .map((name) => {
      const [old, now] = [slotsOwned(before, name), slotsOwned(after, name)];
      return html(
        "div",
        { "--hue": hue(name), "--old": old / SLOTS, "--now": now / SLOTS, "data-node": name },
        badge(name),
        html("span", { class: "bar" }),
        html("span", { class: "muted" }, `${old === now ? "" : `${grouped(old)} → `}${grouped(now)} slots`),
      );
    });
}

subscribe(() => {
  const [key, [current], change] = [followedKey(), placements(), lastChange()];
  if (shownPanel() !== "ring" || !current) return;
  const shown = change.length ? change : [current, current];
  const slot = state.slot ?? key?.slot ?? 0;
  const data = [fingerprint(), change.map(({ members }) => members), state.snapshot.ring];
  update("key-route", [data, key?.name, key?.slot], () => [
    key && [
      value(abridged(key.name, 30)),
      ...prose(
        ` hashes to slot ${key.slot} of ${grouped(SLOTS)}, whose replicas are ${replicasIn(shown[1], key.slot).join(", ")}.`,
      ),
    ],
  ]);
  update("slots", [data, slot], () => drawSlots(shown, slot));
  update("moves", data, () => prose(movesText(change)));
  update("shares", data, () => drawShares(shown));
});
