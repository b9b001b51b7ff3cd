// The clients: each with a line to its node, its last operation and its context.

import { CAST, displayName } from "../clients.js";
import { abridged, svg, update } from "../dom.js";
import { shows } from "../parts.js";
import { state, subscribe } from "../store.js";
import { fits, vectorParts, vectorText } from "../vectors.js";
import { arrangement } from "./arrangement.js";
import { path, trace } from "./geometry.js";
import { textWidth } from "./labels.js";
import { CARD, canvas } from "./layout.js";

/** @typedef {ReturnType<typeof arrangement>["clients"][number]} Client */

const [LINE_CHARS_MAX, VECTOR_CHARS_MAX] = [19, 14];
const TEXT_WIDTH_MAX = CARD.width - 12;

/** @param {Operation | undefined} operation */
function lastOperation(operation) {
  if (!operation) return "";
  const { request, condition, ending } = operation;
  if (request === "get" && ending?.verdict === "ok") {
    if (ending.response.startsWith("no value: it was deleted")) return "got a tombstone";
    const values = ending.response.replace(/^\d+ values: |, after .* s$| {2}\(.*$/g, "");
    return abridged(`got ${values}`, LINE_CHARS_MAX);
  }
  const text = condition
    ? `${abridged(request, 12)} ${abridged(condition, 10)}`
    : abridged(request, LINE_CHARS_MAX - 2);
  return `${text} ${ending ? { ok: "✓", failed: "✕", unknown: "?" }[ending.verdict] : "…"}`;
}

/** @param {Dot[]} context */
function contextParts(context) {
  // The contexts of a seed's clients are not recorded.
  if (!context.length) return state.source?.kind === "seed" ? "" : "no context";
  if (!fits(context, VECTOR_CHARS_MAX + "context ".length)) return "context {…}";
  return [fits(context, VECTOR_CHARS_MAX) ? "context " : "", ...vectorParts(context, { inSvg: true })];
}

/** The card's last line: why the request did not succeed, or else the context. @param {Client} client */
function footer({ last, context }) {
  const ending = last?.ending;
  if (ending && ending.verdict !== "ok") {
    const outcome = abridged(ending.response.replace(/(:|,| \().*/s, ""), LINE_CHARS_MAX);
    return { parts: outcome, class: `context ${ending.verdict}`, tip: ending.response };
  }
  if (!shows("contexts")) return last ? null : { parts: "a client", class: "context", tip: undefined };
  const tip =
    "The context is the version vector of the writes that this client has seen. Its next write replaces them.";
  return { parts: contextParts(context), class: "context", tip };
}

/** @param {Client} client */
function drawCard(client) {
  const { name, x, y, last } = client;
  const isActor = state.isComposing && !state.isWelcome && name === state.client;
  const lastLine = footer(client);
  const top = last && lastLine ? -20 : -11;
  return svg(
    "g",
    {
      transform: `translate(${x} ${y}) scale(${canvas().zoom})`,
      class: isActor ? "client selected" : "client",
      "data-client": name,
      cursor: CAST.includes(name) && "pointer",
    },
    svg("rect", { x: -CARD.width / 2, y: -CARD.height / 2, ...CARD, rx: 10 }),
    svg("text", { y: top, class: "name" }, abridged(displayName(name), 16)),
    last &&
      svg(
        "text",
        {
          y: lastLine ? 0 : 12,
          textLength: textWidth(lastOperation(last), "15px system-ui, sans-serif") > TEXT_WIDTH_MAX && TEXT_WIDTH_MAX,
          lengthAdjust: "spacingAndGlyphs",
          class: `last ${last.ending?.verdict}`,
          "data-tip": `${last.request} → ${last.ending?.response ?? "in flight"}`,
        },
        lastOperation(last),
      ),
    lastLine && svg("text", { y: last ? 20 : 12, class: lastLine.class, "data-tip": lastLine.tip }, lastLine.parts),
  );
}

subscribe(() => {
  const { clients } = arrangement();
  const lines = clients.map(({ node, line }) => ({ "data-node": node, d: path(...trace(line)) }));
  update("client-lines", lines, () => lines.map((line) => svg("path", line)));
  const contexts = clients.map(({ context }) => vectorText(context));
  update("clients", [clients, contexts, state.client, state.isComposing, state.isWelcome, shows("contexts")], () =>
    clients.map(drawCard),
  );
});
