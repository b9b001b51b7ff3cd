// The request form: puts, gets and deletes the followed key as one of the clients, and says what a put would replace.

import { CAST, client, displayName } from "../clients.js";
import { copies, replicas, valueText } from "../copies.js";
import { abridged, button, byId, html, input, listed, onSubmit, setText, update } from "../dom.js";
import { isCut, isRunning } from "../network.js";
import { prose, value } from "../prose.js";
import { change, follow, isExperiment, members, state, subscribe } from "../store.js";
import { covers } from "../vectors.js";
import { failure, replyText, run } from "./console.js";

const VALUES = ["milk", "apple", "bread", "cheese", "mango", "peach", "olive", "melon"];

const composer = /** @type {HTMLDetailsElement} */ (byId("composer"));

/** The value that the form suggested, and those that the user has put. */
let [suggestion, used] = ["", new Set()];

/** Suggests a new value for each put. Duplicates would hide concurrent writes, and scenarios reject them. */
function suggestValue() {
  if (input("value").value !== suggestion) return;
  const taken = new Set([...used, ...state.operations.map(({ request }) => request.replace(/^\w+ /, ""))]);
  for (let number = 0; number === 0 || taken.has(suggestion); number++) {
    suggestion = `${VALUES[number % VALUES.length]}${Math.floor(number / VALUES.length) || ""}`;
  }
  if (input("value").value !== suggestion) input("value").value = suggestion;
}

/** Why the client's next write would not commit, or "" if nothing is in its way. @param {string} node */
function obstacle(node) {
  if (!isRunning(node)) return `${node} is not running, so it cannot answer.`;
  const all = replicas().filter(({ role }) => role !== "new replica");
  const reached = all.filter((copy) => isRunning(copy.node) && !isCut(node, copy.node) && !isCut(copy.node, node));
  const needed = { majority: Math.floor(all.length / 2) + 1, all: all.length }[input("level").value] ?? 1;
  if (reached.length >= needed || !all.length) return "";
  return `${node} can reach ${reached.length} of the ${all.length} replicas, and needs ${needed}.`;
}

/** Says which values a put would replace, and which it would keep as siblings. */
function preview() {
  const { name, node, context } = client(state.client);
  const siblings = copies().flatMap(({ held }) => held?.siblings ?? []);
  /** @param {boolean} isSeen */
  const texts = (isSeen) => {
    const matching = siblings.filter(({ dot, value }) => value !== null && covers(context, dot) === isSeen);
    return listed([...new Set(matching.map(({ value }) => abridged(valueText(value), 20)))].slice(0, 5));
  };
  return { who: displayName(name), seen: texts(true), unseen: texts(false), warning: node ? obstacle(node) : "" };
}

function drawPreview() {
  const { who, seen, unseen, warning } = preview();
  update("preview", [who, seen, unseen, warning], () => [
    seen ? ["This put will replace ", value(seen), `, which ${who} has seen.`] : "This put will replace nothing.",
    unseen && [` ${who} has not seen `, value(unseen), ...prose(", so the put will add a sibling.")],
    warning && html("span", { class: "bad" }, " ", prose(warning)),
  ]);
}

let shown = { key: "", source: state.source };

subscribe(() => {
  if (shown.source !== state.source) {
    [suggestion, used, input("value").value, input("level").value] = ["", new Set(), "", "one"];
  }
  if (shown.key !== state.key || shown.source !== state.source) {
    shown = { key: state.key, source: state.source };
    input("key").value = state.key;
    setText("key-answer", "");
  }
  composer.open = state.isComposing;
  setText("composer-title", isExperiment() ? "Send a request" : "Try a request of your own from here");
  update("client-choice", state.client, () =>
    CAST.map((name) =>
      button(displayName(name), () => change({ client: name }), {
        "data-id": name,
        "aria-pressed": String(name === state.client),
      }),
    ),
  );
  const [names, { node }] = [members().map((member) => member.name), client(state.client)];
  const holders = replicas().map((copy) => copy.node);
  update("via", [names, holders, node, state.client], () =>
    names.map((name) =>
      html(
        "option",
        { value: name, selected: name === node && "" },
        holders.includes(name) ? `${name} (replica)` : name,
      ),
    ),
  );
  const keys = state.snapshot.keys.map((key) => key.name);
  update("keys", keys, () => keys.map((value) => html("option", { value })));
  suggestValue();
  drawPreview();
});

composer.addEventListener(
  "toggle",
  () => composer.open !== state.isComposing && change({ isComposing: composer.open }),
);
input("level").addEventListener("change", drawPreview);
input("key").addEventListener("change", () => follow(input("key").value));

input("via").addEventListener("change", () => {
  const choice = { node: input("via").value, afterUs: client(state.client).latestUs };
  change({ connections: new Map(state.connections).set(state.client, choice) });
});

// Enter in this field selects the key to follow. It must not submit the form, which would write the key.
input("key").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  event.preventDefault();
  follow(input("key").value);
});

/** @param {Source} source @param {string} verb */
async function operate(source, verb) {
  const [key, text, via, level] = ["key", "value", "via", "level"].map((id) => input(id).value);
  const words = [verb, ...source.quote(verb === "put" ? [key, text] : [key]), "via", via];
  if (level === "one" || level === "all") words.push(`${verb === "get" ? "r" : "w"}=${level}`);
  if (level === "sloppy" && verb !== "get") words.push("sloppy");
  if (verb === "put") {
    used.add(text);
    suggestion = text;
    suggestValue();
  }
  return run([...words, "as", state.client].join(" "));
}

onSubmit("key-form", async ({ submitter }) => {
  const { source } = state;
  if (!source || !submitter) return;
  setText("key-answer", "running…", "muted");
  const reply = await operate(source, submitter.id).catch(failure);
  if (state.source === source) setText("key-answer", `→ ${replyText(reply)}`, reply.ok ? "muted" : "bad");
});
