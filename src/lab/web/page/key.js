// The key inspector: runs operations on the watched key, and shows each node's siblings and version vector.

import { failure, replyText, run } from "./console.js";
import { changes, copies } from "./copies.js";
import { headRow, html, input, onSubmit, row, setText, update } from "./dom.js";
import { badge } from "./members.js";
import { members, state, subscribe, watchedKey } from "./store.js";

const CHANGES_SHOWN = 3;
const VALUES = ["mango", "peach", "olive", "melon", "guava"];

/** Formats a dot as its actor and its hybrid clock's time of day in UTC. @param {Dot} dot */
function dotText({ actor, millis, counter }) {
  return `${actor}@${new Date(millis).toISOString().slice(11, 23)}${counter ? `+${counter}` : ""}`;
}

/** @param {Held | undefined} held */
function siblingsCell(held) {
  if (!held?.siblings.length)
    return html("span", { class: "muted" }, held ? (held.problem ?? "no record") : "not responding");
  return held.siblings.map(({ value, dot }) =>
    html(
      "div",
      { title: `written as ${dotText(dot)}` },
      value ? html("bdi", { class: "value" }, value) : html("em", {}, value === null ? "deletion" : "empty"),
      html("span", { class: "muted" }, ` by\u00a0${dot.actor}`),
    ),
  );
}

/** Summarises whether the replicas agree. Returns the text and its CSS class. */
function verdict() {
  const key = watchedKey();
  if (!key) return [state.source?.kind === "tour" ? "not used by any step" : "", ""];
  const owners = copies().filter(({ role }) => role.endsWith("replica"));
  const known = owners.flatMap(({ held }) => (held && !held.problem ? held : []));
  const siblings = known[0]?.siblings.length;
  const slot = `slot ${key.slot}`;
  if (new Set(known.map((held) => JSON.stringify(held.siblings))).size > 1) return [`${slot}, replicas differ`, "bad"];
  if (known.length < owners.length) return [`${slot}, ${known.length} of ${owners.length} replicas respond`, "warn"];
  if (siblings > 1) return [`${slot}, replicas agree on ${siblings} siblings`, "warn"];
  return siblings ? [`${slot}, replicas agree`, "good"] : [`${slot}, no value`, ""];
}

function latestChanges() {
  const lines = [];
  for (let index = state.history.length - 1; index > 0 && lines.length < CHANGES_SHOWN; index--) {
    const [time, snapshot] = state.history[index];
    lines.push(...changes(state.history[index - 1][1], snapshot).map((line) => `${time}: ${line}`));
  }
  return lines.slice(0, CHANGES_SHOWN);
}

let shown = { key: "", source: state.source };

subscribe(() => {
  if (shown.key !== state.key || shown.source !== state.source) {
    shown = { key: state.key, source: state.source };
    input("key").value = state.key;
    setText("key-answer", "");
  }
  const [names, via] = [members().map((node) => node.name), input("via").value];
  update("via", names, () => [
    html("option", { value: "" }, "a replica"),
    names.map((name) => html("option", { selected: name === via && "" }, name)),
  ]);
  const keys = state.snapshot.keys.map((key) => key.name);
  update("keys", keys, () => keys.map((value) => html("option", { value })));
  const [text, tone] = verdict();
  setText("key-state", text, tone);
  update("copies", copies(), () => [
    headRow(["node", "siblings", "version vector"]),
    copies().map(({ node, role, held, owedTo }) =>
      row(
        [
          [badge(node), html("span", { class: role }, owedTo.length ? `hint for ${owedTo.join(", ")}` : role)],
          siblingsCell(held),
          held?.version_vector.map((dot) => html("code", {}, dotText(dot))),
        ],
        { "data-node": node },
      ),
    ),
  ]);
  const lines = latestChanges();
  update("key-changes", lines, () => lines.map((line) => html("li", {}, line)));
});

function watch() {
  const key = input("key").value;
  if (key && key !== state.key) state.source?.watch(key);
}

input("key").addEventListener("change", watch);

// Enter in this field selects the key to watch. It must not submit the form, which would write the key.
input("key").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  event.preventDefault();
  input("key").blur();
  input("key").focus();
});

/** @param {Source} source @param {string} verb */
async function operate(source, verb) {
  const [key, value, via, level] = ["key", "value", "via", "level"].map((id) => input(id).value);
  const words = source.operation(verb, verb === "put" ? [key, value] : [key], input("blind").checked);
  if (via) words.push(`via=${via}`);
  if (level === "one" || level === "all") words.push(`${verb === "get" ? "r" : "w"}=${level}`);
  if (level === "sloppy" && verb !== "get") words.push("sloppy");
  if (verb === "put" && value === suggestion) suggestValue();
  return run(words.join(" "));
}

let [suggestion, suggested] = ["", 0];

/** Suggests a new value for each put. Duplicates would hide concurrent writes, and tours reject them. */
function suggestValue() {
  suggestion = `${VALUES[suggested % VALUES.length]}${Math.floor(suggested / VALUES.length) || ""}`;
  suggested += 1;
  input("value").value = suggestion;
}

suggestValue();

onSubmit("key-form", async ({ submitter }) => {
  if (!state.source || !submitter) return;
  setText("key-answer", "running…", "muted");
  const reply = await operate(state.source, submitter.id).catch(failure);
  setText("key-answer", replyText(reply), reply.ok ? "" : "bad");
});
