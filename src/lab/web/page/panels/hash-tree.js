// The hash tree, as far as the scene's first anti-entropy session has descended: one row of ranges per level.

import { grouped, html, update } from "../dom.js";
import { shownPanel } from "../parts.js";
import { SLOTS } from "../placement.js";
import { cursor } from "../playback.js";
import { prose } from "../prose.js";
import { state, subscribe } from "../store.js";

/** @param {RangeHash} range */
const slotsText = ({ first_slot: first, last_slot: last }) =>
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

/**
 * @param {string} caption @param {RangeHash[]} ranges
 * @param {(range: RangeHash) => boolean | undefined} differs is undefined until the hashes have been compared
 */
function drawLevel(caption, ranges, differs) {
  const cells = ranges.map((range) => {
    const verdict = { true: "differs", false: "equal", undefined: "" }[`${differs(range)}`];
    const tip = `${slotsText(range)}: hash ${range.hash.toString(16).padStart(8, "0")} ${verdict}`;
    return html("span", { class: verdict, "data-tip": tip }, { differs: "≠", equal: "=" }[verdict]);
  });
  return html("div", { class: "level" }, prose(caption), html("div", { class: "ranges" }, cells));
}

/** @param {Message[]} messages */
function draw(messages) {
  if (!messages.length) return [html("p", { class: "muted" }, "The next comparison will appear here.")];
  const [{ from, to, hashes: root }, reply] = messages;
  const levels = messages.map(({ label, hashes }, index) => {
    if (label === "offer") {
      const caption = `${from} sends one hash for each record in that slot, here ${hashes.length}, and they exchange the records that differ.`;
      return html("p", {}, prose(caption));
    }
    if (label !== "differs" || hashes.length === 1) return null;
    // The other replica asks again about exactly those parts whose hashes differ from its own.
    const asked = messages[index + 1]?.hashes;
    const [{ first_slot, last_slot }, whole] = [
      hashes[0],
      { ...hashes[0], last_slot: hashes[hashes.length - 1].last_slot },
    ];
    const size = last_slot - first_slot + 1;
    const caption = `${to} splits ${slotsText(whole)} into ${hashes.length} ${size > 1 ? `ranges of ${grouped(size)}` : "single slots"}:`;
    return drawLevel(caption, hashes, (range) => asked?.some((other) => isSameRange(range, other)));
  });
  const listed = messages.filter(
    ({ label, hashes }) => label === "offer" || (label === "differs" && hashes.length > 1),
  );
  const count = listed.reduce((sum, { hashes }) => sum + hashes.length, root.length);
  return [
    drawLevel(
      `${from} sends its root hash, which covers ${slotsText(root[0])}:`,
      root,
      () => ({ differs: true, equal: false })[reply?.label],
    ),
    levels,
    html("p", {}, html("b", {}, `Hashes compared: ${count}`)),
  ];
}

subscribe(() => {
  if (shownPanel() !== "hashes") return;
  const messages = session();
  update("hash-tree", messages, () => draw(messages));
});
