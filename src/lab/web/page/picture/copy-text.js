// The text and size of the card that shows a node's copy of the followed key.

import { copies, entriesOf, valuesText, valueText } from "../copies.js";
import { abridged } from "../dom.js";
import { shows } from "../parts.js";
import { followedKey, state } from "../store.js";
import { ballotLines, dotText, fits, timeText, vectorText } from "../vectors.js";
import { textWidth } from "./labels.js";
import { canvas, layout } from "./layout.js";

/** Longer texts do not fit next to a node. */
const [VALUE_CHARS_MAX, VECTOR_CHARS_MAX, WIDTH_MAX] = [20, 23, 195];
const [ITEMS_MAX, ITEM_CHARS_MAX] = [4, 10];
export const LINE_HEIGHT = 18;

/** The font of each kind of line. */
const FONTS = {
  caption: "13px system-ui, sans-serif",
  value: "600 17px system-ui, sans-serif",
  item: "600 17px system-ui, sans-serif",
  empty: "15px system-ui, sans-serif",
  vector: "14px ui-monospace, monospace",
  detail: "14px ui-monospace, monospace",
};

/** @typedef {{ kind: keyof typeof FONTS, text: string, tag?: Dot }} Line */

/** @param {Dot} tag */
export const tagWidth = (tag) => textWidth(dotText(tag), FONTS.vector);

/** A line for each entry of a small map, with its tag. @param {Held | undefined} held @returns {Line[]} */
function itemLines(held) {
  if (!held?.is_map || !shows("vectors") || layout().isCrowded || entriesOf(held).length > ITEMS_MAX) return [];
  return held.siblings.flatMap(({ value, dot }) =>
    value === null ? [] : { kind: "item", text: abridged(value, ITEM_CHARS_MAX), tag: dot },
  );
}

/** @param {Held} held */
function summary(held) {
  const count = held.siblings.length;
  if (!count) return held.problem ? "unreadable" : "empty";
  if (valuesText(held).length <= VALUE_CHARS_MAX) return valuesText(held);
  if (held.is_map) return `a map of ${entriesOf(held).length}`;
  if (count > 3) return `${count} siblings`;
  return held.siblings
    .map(({ value }) => abridged(valueText(value), Math.floor(VALUE_CHARS_MAX / count) - 1))
    .join(" | ");
}

/** The copy that a node had when it last responded. @param {string} node */
function lastSeen(node) {
  const frame = state.history.findLast(({ snapshot }) => followedKey(snapshot)?.held[node]);
  return frame && followedKey(frame.snapshot)?.held[node];
}

/** What orders the versions: ballots, timestamps or the version vector. @param {Held} held @returns {Line[]} */
function versionLines(held) {
  if (held.promised) return ballotLines(held).map((text) => ({ kind: "detail", text }));
  const { siblings, version_vector: vector } = held;
  const times = siblings.map(({ dot }) => timeText(dot)).join(" | ");
  return [
    { kind: "detail", text: shows("timestamps") && siblings.length <= 2 ? times : "" },
    { kind: "vector", text: shows("vectors") && times && fits(vector, VECTOR_CHARS_MAX) ? vectorText(vector) : "" },
  ];
}

/** @param {ReturnType<typeof copies>[number]} copy */
function cardOf({ node, held: current, role }) {
  const held = current ?? lastSeen(node);
  const count = held?.siblings.length ?? 0;
  const caption =
    !current && count ? "last seen" : role === "replica" && count ? "" : role === "handover" ? "old copy" : role;
  const items = itemLines(current);
  /** @type {Line[]} */
  const all = [
    { kind: "caption", text: caption },
    ...items,
    {
      kind: current?.siblings.some(({ value }) => value) ? "value" : "empty",
      text: held && !items.length ? summary(held) : "",
    },
    ...(current && !layout().isCrowded ? versionLines(current) : []),
  ];
  const lines = all.filter(({ text }) => text);
  const width =
    16 + Math.max(...lines.map(({ kind, text, tag }) => textWidth(text, FONTS[kind]) + (tag ? tagWidth(tag) + 20 : 0)));
  const zoom = layout().isCrowded ? 1 : Math.min(canvas().zoom, Math.max(1, WIDTH_MAX / width));
  return { node, role, held, lines, width, height: 6 + LINE_HEIGHT * lines.length, zoom };
}

export const copyCards = () =>
  copies()
    .filter(({ node }) => layout().names.includes(node))
    .map(cardOf);
