// The membership matrix: one row per node, showing its view ("beliefs") of the other nodes.

import { byId, headRow, html, setText, update } from "../dom.js";
import { badge } from "../prose.js";
import { members, subscribe } from "../store.js";

/** Above this many nodes, cells show symbols instead of words. */
const WORDS_MAX = 6;

/** @type {Record<string, string>} */
const SIGNS = { alive: "•", unreachable: "~", suspect: "!", down: "×", stopped: "s", unknown: "?" };

subscribe(() => {
  const nodes = members();
  const isCompact = nodes.length > WORDS_MAX;
  const views = nodes.map(({ name, beliefs, process }) => ({
    name,
    process,
    cells: beliefs && nodes.map((other) => (other.name === name ? "alive" : (beliefs[other.name] ?? "unknown"))),
  }));
  const distinct = new Set(views.flatMap(({ cells }) => cells?.join() ?? [])).size;
  setText(
    "agreement",
    [nodes.length ? "No node responds." : "", "All agree."][distinct] ?? `${distinct} different views.`,
    distinct === 1 ? "good" : "bad",
  );
  const signs = Object.entries(SIGNS).map(([word, sign]) => `${sign}\u00a0${word}`);
  setText(
    "beliefs-legend",
    `Each row is one node's opinion of the others${isCompact ? `: ${signs.join(", ")}` : ". A silent node is first unreachable, then suspect, then down"}.`,
  );
  byId("beliefs").classList.toggle("compact", isCompact);
  update("beliefs", views, () => [
    headRow(["", ...nodes.map(({ name }) => (isCompact ? name.replace(/^n(?=\d)/, "") : name))]),
    views.map(({ name, process, cells }) =>
      html(
        "tr",
        { "data-node": name },
        html("th", { scope: "row" }, isCompact ? name : badge(name)),
        cells?.map((belief, column) => {
          if (nodes[column].name === name) return html("td", {}, "–");
          const title = `${name} sees ${nodes[column].name} as ${belief}`;
          const word = belief === "unreachable" ? "unreach." : belief;
          return html("td", { class: belief, title, "aria-label": belief }, isCompact ? SIGNS[belief] : word);
        }) ?? html("td", { colspan: nodes.length }, process === "running" ? "not responding" : `is ${process}`),
      ),
    ),
  ]);
});
