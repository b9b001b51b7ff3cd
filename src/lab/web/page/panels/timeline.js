// The timeline, as in Jepsen's plots: one lane of operations per client, coloured by outcome, over the faults.

import { displayName } from "../clients.js";
import { abridged, byId, duration, html, svg, update } from "../dom.js";
import { sides } from "../network.js";
import { shownPanel } from "../parts.js";
import { interpolate } from "../schedule.js";
import { state, subscribe } from "../store.js";

const [LEFT, LANE] = [76, 30];
/** The timeline shows the latest operations, up to this many, of at most this many clients. */
const [OPERATIONS_MAX, LANES_MAX] = [400, 10];
/** Up to this many operations, idle time is compressed so that each is visible, and labelled if it fits. */
const SPARSE_MAX = 30;
/** The bar of an operation that takes this long shows its duration. */
const SLOW_US = 10_000;
/** @type {Record<string, string>} */
const SIGNS = { ok: "✓", failed: "✕", unknown: "?", pending: "…" };

/** The faults in a snapshot, as pairs of lane and description. @param {Snapshot} snapshot */
function faultsOf(snapshot) {
  const groups = sides(snapshot);
  const kinds = [...new Set(snapshot.faults.map(({ text }) => text))].join(", ");
  const network = groups.length > 1 ? `partition ${groups.join(" | ")}` : kinds;
  const nodes = snapshot.nodes.map(({ name, process, clock_offset_s }) => [
    name,
    process === "down" || process === "paused" ? process : Math.abs(clock_offset_s) > 1 ? "wrong clock" : "",
  ]);
  const ring = snapshot.ring && snapshot.ring.next !== null ? "changing" : "";
  return [["network", network], ["ring", ring], ...nodes].filter(([, text]) => text);
}

/** @param {number} fromUs */
function faultSpans(fromUs) {
  /** @type {{ lane: string, text: string, from: number, until: number }[]} */
  const spans = [];
  const first = Math.max(
    0,
    state.history.findLastIndex(({ at_us }) => at_us <= fromUs),
  );
  state.history.slice(first).forEach(({ at_us, snapshot }, index, frames) => {
    const until = frames[index + 1]?.at_us ?? Math.max(at_us, state.nowUs);
    for (const [lane, text] of faultsOf(snapshot)) {
      const open = spans.findLast((span) => span.lane === lane && span.text === text && span.until === at_us);
      if (open) open.until = until;
      else spans.push({ lane, text, from: Math.max(at_us, fromUs), until });
    }
  });
  return spans;
}

/** Pairs of x and time. @param {number[]} times @param {boolean} isSparse @param {number} right */
function axis(times, isSparse, right) {
  const sorted = [...new Set(times)].sort((one, other) => one - other);
  let position = 0;
  const positions = sorted.map((us, index) => {
    const gap = index ? us - sorted[index - 1] : 0;
    position += isSparse ? Math.log1p(gap / 1000) : gap;
    return position;
  });
  return sorted.map(
    (us, index) => /** @type {[number, number]} */ ([LEFT + (positions[index] / (position || 1)) * (right - LEFT), us]),
  );
}

/** @param {number} width */
function draw(width) {
  const onKey = state.operations.filter(({ key }) => key === state.key || key === null);
  const operations = onKey.slice(-OPERATIONS_MAX);
  const originUs =
    state.source?.kind === "live" ? Math.min(state.history[0]?.at_us ?? 0, onKey[0]?.started_us ?? Infinity) : 0;
  const fromUs = onKey.length > operations.length ? operations[0].started_us : originUs;
  const spans = faultSpans(fromUs);
  if (!operations.length && !spans.length)
    return [html("p", { class: "muted" }, "Operations and faults will appear here.")];

  const isSparse = operations.length <= SPARSE_MAX;
  const times = operations.flatMap(({ started_us, ending }) => [started_us, ending?.at_us ?? state.nowUs]);
  const anchors = axis(
    [...times, ...spans.flatMap(({ from, until }) => [from, until]), state.nowUs],
    isSparse,
    width - 24,
  );
  const x = (/** @type {number} */ us) => interpolate(anchors, 1, us);
  const clients = [...new Set(operations.map(({ client }) => client))].sort().slice(0, LANES_MAX);
  const faultLanes = [...new Set(spans.map(({ lane }) => lane))];
  const height = (clients.length + faultLanes.length) * LANE;

  const bands = spans.map(({ lane, text, from, until }) => {
    const [box, y] = [
      { x: x(from), width: Math.max(3, x(until) - x(from)) },
      (clients.length + faultLanes.indexOf(lane)) * LANE,
    ];
    return svg(
      "g",
      { class: "fault", "data-tip": `${lane}: ${text}, for ${duration(until - from)}` },
      svg("rect", { ...box, y: 0, height: clients.length * LANE, class: "shade" }),
      svg("rect", { ...box, y: y + 5, height: LANE - 10, rx: 3 }),
      box.width > 30 && svg("text", { x: box.x + 4, y: y + LANE / 2 }, abridged(text, Math.floor(box.width / 7))),
    );
  });
  const bars = operations.map(({ client, request, started_us, ending }, index) => {
    if (!clients.includes(client)) return null;
    const [verdict, y] = [ending?.verdict ?? "pending", clients.indexOf(client) * LANE];
    const [left, endUs] = [x(started_us), ending?.at_us ?? state.nowUs];
    const size = Math.max(isSparse ? 16 : 2, x(endUs) - left);
    const following = isSparse && operations.slice(index + 1).find((other) => other.client === client);
    const room = Math.floor(((following ? x(following.started_us) : width) - left - size - 6) / 7);
    const took = ending && endUs - started_us >= SLOW_US && size > 60 ? ` ${duration(endUs - started_us)}` : "";
    const tip = `${displayName(client)}: ${request} → ${ending?.response ?? "in flight"} (${duration(endUs - started_us)})`;
    return svg(
      "g",
      { class: `operation ${verdict}`, "data-tip": tip },
      svg("rect", { x: left, y: y + 6, width: size, height: LANE - 12, rx: 3 }),
      isSparse && svg("text", { x: left + size / 2, y: y + LANE / 2, class: "sign" }, SIGNS[verdict] + took),
      isSparse && room > 2 && svg("text", { x: left + size + 4, y: y + LANE / 2 }, abridged(request, room)),
    );
  });
  const names = [...clients.map(displayName), ...faultLanes].map((name, lane) => [
    svg("path", { d: `M0 ${(lane + 1) * LANE}H${width}` }),
    svg("text", { x: 0, y: (lane + 0.5) * LANE, class: "lane" }, abridged(name, 10)),
  ]);
  let [free, previous] = [0, ""];
  const ticks = anchors.map(([position, us]) => {
    const text = `${((us - originUs) / 1e6).toFixed(1)} s`;
    if (position < free || text === previous) return null;
    [free, previous] = [position + 70, text];
    return svg("text", { x: position, y: height + 12, class: "tick" }, text);
  });
  return [
    svg(
      "svg",
      { viewBox: `0 0 ${width} ${height + 22}`, "aria-label": "Operations and faults over time" },
      names.flat(),
      bands,
      bars,
      ticks,
    ),
    html(
      "p",
      { class: "row" },
      html("span", { class: "good" }, "✓ succeeded"),
      html("span", { class: "bad" }, "✕ failed, no effect"),
      html("span", { class: "warn" }, "? unknown outcome"),
      html("span", { class: "muted" }, isSparse && "Idle time is compressed."),
    ),
  ];
}

function redraw() {
  if (shownPanel() !== "timeline") return;
  const width = Math.max(300, byId("details").clientWidth - 30);
  const { key, nowUs, operations, history } = state;
  update("timeline", [width, key, nowUs, operations.length, operations.slice(-9), history.length], () => draw(width));
}

subscribe(redraw);
addEventListener("resize", redraw);
