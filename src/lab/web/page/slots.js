// Lists the replicas of a few consecutive slots, starting at the watched key's slot or one that the user chose.

import { byId, headRow, input, row, update } from "./dom.js";
import { badge } from "./members.js";
import { fingerprint, nextOwners, owners, SLOTS } from "./placement.js";
import { subscribe, watchedKey } from "./store.js";

const ROWS = 4;

function draw() {
  const field = input("slot");
  field.placeholder = String(watchedKey()?.slot ?? 0);
  const first = Math.max(0, Math.min(SLOTS - 1, Math.trunc(Number(field.value || field.placeholder))));
  update("slots", [first, fingerprint()], () => [
    headRow(["slot", "replicas"]),
    Array.from({ length: ROWS }, (_, offset) => {
      const slot = (first + offset) % SLOTS;
      const [now, next] = [owners(slot), nextOwners(slot)];
      return row([
        String(slot),
        [...now.map(badge), ...(now.join() === next.join() ? [] : ["→ ", ...next.map(badge)])],
      ]);
    }),
  ]);
}

/** @param {number} slot */
export function showSlot(slot) {
  input("slot").value = String(slot);
  draw();
  byId("slots").scrollIntoView({ block: "nearest" });
}

subscribe(draw);
input("slot").addEventListener("input", draw);
