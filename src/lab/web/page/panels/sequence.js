// The sequence diagram: one lane per client and node, and one row per message. It follows the animation's cursor.

import { displayName } from "../clients.js";
import { abridged, byId, duration, html, input, setText, update } from "../dom.js";
import { messageMeaning, messageText } from "../message-text.js";
import { cursor, focus, onTick, playFrom } from "../playback.js";
import { badge, prose } from "../prose.js";
import { FLIGHTS_MAX } from "../schedule.js";
import { isExperiment, members, state, subscribe } from "../store.js";

/** Above this many nodes, only those that send or receive a message get a lane. */
const ALL_LANES_MAX = 7;
/** A longer gap between two messages gets a row of its own. */
const GAP_US = 300_000;
/** A simulated message that takes longer than this gets a second row for its arrival. */
const SLOW_US = 100_000;

function lanes() {
  const parties = new Set(state.flights.flatMap(({ from, to }) => [from, to]));
  const isWanted = (/** @type {Member} */ { name, process }) =>
    parties.has(name) || (process !== "left" && members().length <= ALL_LANES_MAX);
  const nodes = state.snapshot.nodes.filter(isWanted).map(({ name }) => name);
  return [...[...parties].filter((party) => !nodes.includes(party)).sort(), ...nodes];
}

/** @param {string} party */
const nameOf = (party) => (party.startsWith("@") ? abridged(displayName(party.slice(1)), 9) : party);

const isLive = () => state.source?.kind === "live";

/** @param {Flight} flight */
const tookUs = ({ message }) => (message.arrived_us ?? 0) - message.sent_us;

/** @param {Flight} flight */
const isSlow = (flight) => flight.fate === "arrived" && tookUs(flight) > (isLive() ? GAP_US : SLOW_US);

/** @param {string} text */
const note = (text) => html("p", { class: "gap" }, html("bdi", {}, text));

/** @param {Flight} flight @param {string[]} all the lanes */
function drawRow(flight, all) {
  const { message, fate } = flight;
  const [from, to] = [all.indexOf(flight.from), all.indexOf(flight.to)];
  const remark = isSlow(flight)
    ? ` (takes ${duration(tookUs(flight))})`
    : fate === "pending" && !isLive()
      ? " (in flight)"
      : "";
  const text = messageText(flight) + remark;
  const attributes = {
    type: "button",
    class: `message ${message.purpose} ${fate} ${isSlow(flight) ? "slow" : ""} ${from < to ? "right" : "left"} ${from + to > all.length ? "far" : ""}`,
    "data-id": message.id,
    "aria-label": `${nameOf(flight.from)} to ${nameOf(flight.to)}: ${text}, ${fate}`,
    tabindex: -1,
    "--low": Math.min(from, to),
    "--span": Math.abs(to - from),
    click: () => focus(state.flights.find((current) => current.message.id === message.id) ?? flight),
  };
  return html("button", attributes, html("span", { class: "arrow" }, html("bdi", { dir: "ltr" }, text)));
}

function drawRows() {
  const all = lanes();
  if (!state.flights.length) {
    const advice = isExperiment() ? " Put or get it to see some." : "";
    return [
      html(
        "p",
        { class: "muted" },
        "No messages about ",
        html("bdi", {}, abridged(state.key, 30)),
        ` in this step.${advice}`,
      ),
    ];
  }
  let previousUs = state.source?.kind === "tour" ? state.sceneUs : state.flights[0].message.sent_us;
  const travelling = new Set(state.flights.filter((flight) => flight.message.key && isSlow(flight)));
  /** The arrivals of the slow messages up to this time. @param {number} us */
  const arrivals = (us) =>
    [...travelling]
      .filter((flight) => Number(flight.message.arrived_us) <= us && travelling.delete(flight))
      .map((flight) => note(`"${messageText(flight)}" now reaches ${nameOf(flight.to)}`));
  const rows = state.flights.flatMap((flight) => {
    const gapUs = flight.message.sent_us - previousUs;
    previousUs = Math.max(previousUs, flight.message.sent_us);
    return [gapUs > GAP_US && note(`${duration(gapUs)} later`), ...arrivals(previousUs), drawRow(flight, all)];
  });
  return [
    ...rows,
    ...arrivals(Infinity),
    state.flights.length >= FLIGHTS_MAX && html("p", { class: "muted" }, "Later messages are not shown."),
  ];
}

const focusIndex = () => state.flights.findIndex(({ message }) => message.id === cursor.focus);

/** The id of the row that was last scrolled into view. @type {number | undefined} */
let followed;

/** Marks the rows that the cursor has reached, and keeps the latest in view. */
function drawCursor() {
  const { flights } = state;
  const [rows, index] = [byId("sequence").querySelectorAll("button"), focusIndex()];
  const latest = index >= 0 ? index : flights.findLastIndex(({ start }) => start <= cursor.beat);
  rows.forEach((row, number) => {
    row.classList.toggle("future", number > latest);
    row.classList.toggle(
      "current",
      index >= 0 ? number === index : number <= latest && flights[number]?.end > cursor.beat,
    );
  });
  if (followed !== flights[latest]?.message.id && rows[latest]) {
    const list = byId("sequence");
    list.scrollTop = rows[latest].offsetTop - list.clientHeight + 2 * rows[latest].offsetHeight;
  }
  followed = flights[latest]?.message.id;
  setText("message-count", index >= 0 ? `${index + 1} of ${flights.length}` : "");
  const help =
    index >= 0
      ? messageMeaning(flights[index])
      : flights.length
        ? "Click a message to see what it does. Dashed ones are lost or slow."
        : "";
  update("message-help", help, () => prose(help));
}

subscribe(() => {
  const all = lanes();
  byId("messages-panel").style.setProperty("--lanes", String(all.length));
  for (const id of ["previous-message", "next-message"]) input(id).disabled = !state.flights.length;
  update("lanes", all, () => all.map((party) => (party.startsWith("@") ? html("b", {}, nameOf(party)) : badge(party))));
  const outline = state.flights.map(({ message, fate, copies }) => [message, fate, copies]);
  update("sequence", [all, outline, state.ballots, state.key, isExperiment()], drawRows);
  drawCursor();
});

onTick(drawCursor);

/** @param {number} by */
function step(by) {
  const index = focusIndex() < 0 ? (by > 0 ? 0 : state.flights.length - 1) : focusIndex() + by;
  if (index >= state.flights.length) playFrom(cursor.beat);
  else focus(state.flights[Math.max(0, index)]);
}

byId("previous-message").addEventListener("click", () => step(-1));
byId("next-message").addEventListener("click", () => step(1));

byId("messages-panel").addEventListener("keydown", (event) => {
  const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!by || !state.flights.length) return;
  event.preventDefault();
  step(by);
});
