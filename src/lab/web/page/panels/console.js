// The command console: runs typed and clicked commands, and logs them with their replies.

import { messageOf } from "../api.js";
import { byId, html, input, onSubmit, setText } from "../dom.js";
import { state, subscribe } from "../store.js";

const ENTRIES_MAX = 200;
const REPLY_CHARS_MAX = 20000;

/** @type {string[]} */
const earlier = [];
let recalled = 0;

const prompt = () => (state.source?.kind === "live" ? "lab>" : "sim>");

/** Formats a reply. Omits the context and the advice to wait, because the picture shows both. @param {Reply} reply */
export function replyText({ out, err }) {
  const text =
    [out.replace(/ {2}context=[\w-]+$|; use `wait` to wait .*$/, ""), err].filter(Boolean).join("\n") || "done";
  return text.length > REPLY_CHARS_MAX ? `${text.slice(0, REPLY_CHARS_MAX)}… (${text.length} characters)` : text;
}

/** @param {unknown} error @returns {Reply} */
export const failure = (error) => ({ out: "", err: messageOf(error), ok: false });

/** @param {string} line @returns {Promise<Reply>} */
export async function run(line) {
  const log = byId("log");
  const output = html("pre", { class: "muted" }, "running…");
  log.append(html("div", {}, html("code", {}, html("span", { class: "muted" }, `${prompt()} `), line), output));
  if (log.children.length > ENTRIES_MAX) log.firstElementChild?.remove();
  log.scrollTop = log.scrollHeight;
  recalled = earlier.push(line);
  const source = /** @type {Source} */ (state.source);
  setText("last-command", `${prompt()} ${line}`, "muted");
  const reply = await source.run(line).catch(failure);
  output.textContent = replyText(reply);
  output.className = reply.ok ? "muted" : "bad";
  output.classList.toggle("columns", /\n.*\S {2}/.test(reply.out));
  log.scrollTop = log.scrollHeight;
  return reply;
}

/** Runs a command from the picture, and also shows its reply there. @param {string} line */
export async function runOnCluster(line) {
  const { source } = state;
  const reply = await run(line);
  if (state.source === source)
    setText("last-command", `${prompt()} ${line} → ${replyText(reply)}`, reply.ok ? "muted" : "bad");
}

let shownSource = state.source;
/** Each source has its own log. @type {WeakMap<Source, Element[]>} */
const logs = new WeakMap();

subscribe(() => {
  if (shownSource !== state.source) {
    if (shownSource) logs.set(shownSource, [...byId("log").children]);
    byId("log").replaceChildren(...((state.source && logs.get(state.source)) ?? []));
    setText("last-command", "");
  }
  shownSource = state.source;
  setText("prompt", prompt());
  input("line").placeholder = state.source?.kind === "live" ? "help" : "a step, such as: clock n1 +1h";
});

new ResizeObserver(([{ target }]) => target.scrollTo(0, target.scrollHeight)).observe(byId("log"));

onSubmit("console", () => {
  run(input("line").value);
  input("line").value = "";
});

input("line").addEventListener("keydown", (event) => {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (!step) return;
  event.preventDefault();
  recalled = Math.max(0, Math.min(earlier.length, recalled + step));
  input("line").value = earlier[recalled] ?? "";
});
