// The clients: each with a line to its node, its last operation and its context.

import { CAST, displayName } from "../clients.js";
import { abridged, svg, update } from "../dom.js";
import { state, subscribe } from "../store.js";
import { fits, vectorParts, vectorText } from "../vectors.js";
import { path } from "./geometry.js";
import { CARD, canvas, layout, placedClients } from "./layout.js";

const [LINE_CHARS_MAX, VECTOR_CHARS_MAX] = [19, 14];

/** @param {Operation | undefined} operation */
function lastOperation(operation) {
  if (!operation) return "";
  const { request, ending } = operation;
  if (request === "get" && ending?.verdict === "ok") {
    const values = ending.response.replace(/^\d+ values: |: it was deleted|, after .* s$| {2}\(.*$/g, "");
    return abridged(`got ${values}`, LINE_CHARS_MAX);
  }
  return `${abridged(request, LINE_CHARS_MAX - 2)} ${ending ? { ok: "✓", failed: "✕", unknown: "?" }[ending.verdict] : "…"}`;
}

/** @param {Dot[]} context */
function contextParts(context) {
  if (state.isWelcome) return "a client";
  // The contexts of a seed's clients are not recorded.
  if (!context.length) return state.source?.kind === "seed" ? "" : "no context";
  if (!fits(context, VECTOR_CHARS_MAX + "context ".length)) return "context {…}";
  return [fits(context, VECTOR_CHARS_MAX) ? "context " : "", ...vectorParts(context, { inSvg: true })];
}

/** @param {ReturnType<typeof placedClients>[number]} client */
function drawCard({ name, x, y, last, context }) {
  const isActor = state.isComposing && !state.isWelcome && name === state.client;
  const tip =
    "The context is the version vector of the writes that this client has seen. Its next write replaces them.";
  return svg(
    "g",
    {
      transform: `translate(${x} ${y}) scale(${canvas().zoom})`,
      class: isActor ? "client selected" : "client",
      "data-client": name,
      cursor: CAST.includes(name) && "pointer",
    },
    svg("rect", { x: -CARD.width / 2, y: -CARD.height / 2, ...CARD, rx: 10 }),
    svg("text", { y: last ? -20 : -11, class: "name" }, abridged(displayName(name), 16)),
    last &&
      svg(
        "text",
        {
          class: `last ${last.ending?.verdict}`,
          "data-tip": `${last.request} → ${last.ending?.response ?? "in flight"}`,
        },
        lastOperation(last),
      ),
    svg("text", { y: last ? 20 : 12, class: "context", "data-tip": tip }, contextParts(context)),
  );
}

subscribe(() => {
  const [clients, { at, names }] = [placedClients(), layout()];
  update("client-lines", [names, clients.map(({ node, x, y }) => [node, x, y])], () =>
    clients.map((client) => svg("path", { d: path(client, at(client.node)) })),
  );
  const contexts = clients.map(({ context }) => vectorText(context));
  update("clients", [clients, contexts, state.client, state.isComposing, state.isWelcome], () => clients.map(drawCard));
});
