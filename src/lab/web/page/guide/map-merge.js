// The table for a step in which concurrent copies of a map merge: why each item that a copy was missing stays or goes.

import { abridged, headRow, html, row } from "../dom.js";
import { value } from "../prose.js";
import { followedKey } from "../store.js";
import { ahead, covers, dotHue, dotText, isSameDot, vectorText } from "../vectors.js";

const ROWS_MAX = 6;

/** The distinct copies of the followed map, each with its nodes. @param {Frame} frame */
function versionsIn({ snapshot }) {
  const copies = Object.entries(followedKey(snapshot)?.held ?? {}).flatMap(([node, held]) =>
    held?.is_map ? { node, held } : [],
  );
  const groups = Map.groupBy(copies, ({ held }) => JSON.stringify(held.version_vector));
  return [...groups.values()].map((group) => ({ nodes: group.map(({ node }) => node), ...group[0].held }));
}

/** @param {Held} held @param {Dot} tag */
const has = ({ siblings }, tag) => siblings.some(({ dot }) => isSameDot(dot, tag));

/** @param {Run} run @param {number} step */
export function drawMapMerge({ frames, steps }, step) {
  const [before, after] = [step - 2, step - 1].map((index) => versionsIn(frames[steps[index]?.frame ?? 0]));
  if (before.length !== 2 || after.length !== 1) return null;
  const pairs = [before, before.toReversed()];
  if (pairs.some(([one, other]) => !ahead(one.version_vector, other.version_vector).length)) return null;
  const rows = pairs.flatMap(([one, other]) =>
    other.siblings.flatMap(({ value: item, dot }) => {
      if (item === null || has(one, dot)) return [];
      const stays = has(after[0], dot);
      return row([
        [value(abridged(item, 10)), " ", html("code", { class: "badge", "--hue": dotHue(dot) }, dotText(dot))],
        [`${one.nodes.join(", ")} `, html("code", { class: "whole" }, vectorText(one.version_vector))],
        html(
          "b",
          { class: stays ? "good" : "bad" },
          covers(one.version_vector, dot) ? "yes: " : "no: ",
          stays ? "stays" : "goes",
        ),
      ]);
    }),
  );
  if (!rows.length || rows.length > ROWS_MAX) return null;
  return html("table", { id: "map-merge" }, headRow(["item", "was missing on", "tag seen?"]), rows);
}
