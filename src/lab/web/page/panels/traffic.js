// The load panel: throughput and latency over the last minute, and the controls of the load generator.

import { byId, grouped, html, input, onSubmit, setText, svg, update } from "../dom.js";
import { state, subscribe } from "../store.js";
import { run } from "./console.js";

const SECONDS = 60;
const [LEFT, RIGHT, TOP, BOTTOM] = [42, 398, 8, 68];

/** Rounds up to 1, 2 or 5 times a power of ten. @param {number} value */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((factor) => factor * power >= value) ?? 10);
}

/** @param {string} title @param {{ name: string, tone: string, values: (number | null)[] }[]} series */
function chart(title, series) {
  const max = roundUp(Math.max(1, ...series.flatMap(({ values }) => values.map((value) => value ?? 0))));
  const lines = series.map(({ tone, values }) => {
    const points = values.map((value, second) => {
      if (value === null) return "";
      const x = RIGHT - ((values.length - 1 - second) * (RIGHT - LEFT)) / (SECONDS - 1);
      return `${typeof values[second - 1] === "number" ? "L" : "M"}${x} ${BOTTOM - (value / max) * (BOTTOM - TOP)}h0`;
    });
    return svg("path", { d: points.join(""), class: `series ${tone}` });
  });
  const latest = series.map(({ name, tone, values }) => {
    const value = values.at(-1);
    return html("b", { class: tone }, `${name} ${typeof value === "number" ? grouped(value) : "–"}`);
  });
  return html(
    "figure",
    {},
    html("figcaption", { class: "row" }, html("span", { class: "grow" }, title), latest),
    svg(
      "svg",
      { viewBox: "0 0 400 84", "aria-hidden": "true" },
      svg("path", { d: `M${LEFT} ${TOP}H${RIGHT}M${LEFT} ${BOTTOM}H${RIGHT}`, class: "axis" }),
      svg("text", { x: LEFT - 5, y: TOP + 4 }, grouped(max)),
      svg("text", { x: LEFT - 5, y: BOTTOM + 3 }, "0"),
      svg("text", { x: RIGHT, y: 82 }, `last ${SECONDS} s of load`),
      lines.reverse(),
    ),
  );
}

/** @param {number | null} micros */
const millis = (micros) => (micros === null ? null : Math.round(micros / 100) / 10);

/** @param {LoadReport} load */
function drawWrites({ writes: { acknowledged, checked, lost }, options, traffic }) {
  if (!acknowledged) return [html("span", { class: "muted" }, "Writes are read back to check that none is lost.")];
  const verdict = `${lost ? grouped(lost) : "No"} acknowledged ${lost > 1 ? "writes" : "write"} lost`;
  const isChecking = options && checked && traffic.at(-1)?.done;
  return [
    html("b", { class: lost ? "bad" : isChecking ? "good" : "" }, checked ? verdict : "No write read back yet"),
    !isChecking && checked > 0 && ", as of the last read",
    html("br"),
    html("span", { class: "muted" }, `${grouped(acknowledged)} acknowledged, ${grouped(checked)} of them read back`),
  ];
}

subscribe(() => {
  const { load } = state;
  byId("load-form").hidden = !load;
  setText("load-switch", load?.options ? "Stop" : "Start");
  for (const name of /** @type {const} */ (["rate", "keys"])) {
    input(`load-${name}`).disabled = Boolean(load?.options);
    if (load?.options) input(`load-${name}`).value = String(load.options[name]);
  }
  update("writes", load, () => (load ? drawWrites(load) : []));
  const seconds = state.traffic.slice(-SECONDS);
  update("charts", seconds, () => [
    chart("Operations per second", [
      { name: "done", tone: "accent", values: seconds.map((second) => second.done) },
      { name: "failed", tone: "bad", values: seconds.map((second) => second.failed) },
    ]),
    chart("Latency in ms", [
      { name: "p50", tone: "accent", values: seconds.map((second) => millis(second.p50_us)) },
      { name: "p99", tone: "warn", values: seconds.map((second) => millis(second.p99_us)) },
    ]),
  ]);
});

onSubmit("load-form", () => {
  run(
    state.load?.options
      ? "load off"
      : `load ${input("load-rate").valueAsNumber} keys=${input("load-keys").valueAsNumber}`,
  );
});
