// The request form: puts, gets and deletes the followed key as one of the clients, and says what a put would replace.
// The store has its key, client, node and level; the fields only show them.

import { CAST, client, displayName } from "../clients.js";
import { copies, replicas, valueText } from "../copies.js";
import { abridged, button, byId, html, input, onSubmit, setText, update } from "../dom.js";
import { replicasOf } from "../placement.js";
import { prose, value } from "../prose.js";
import { obstacle } from "../reach.js";
import { change, follow, followedKey, isExperiment, members, state, subscribe } from "../store.js";
import { ahead, covers, hasReplaced } from "../vectors.js";
import { failure, replyText, run } from "./console.js";

const VALUES = ["milk", "apple", "bread", "cheese", "mango", "peach", "olive", "melon"];

const composer = /** @type {HTMLDetailsElement} */ (byId("composer"));

/** The value that the form suggested, and those that the user has put. */
let [suggestion, used] = ["", new Set()];

/** Suggests a new value for each put. Duplicates would hide concurrent writes, and scenarios reject them. */
function suggestValue() {
  if (input("value").value !== suggestion) return;
  // The live nodes let the user repeat a put that failed.
  const puts = state.operations.filter(({ ending }) => state.source?.kind !== "live" || ending?.verdict === "ok");
  const taken = new Set([...used, ...puts.map(({ request }) => request.replace(/^\w+ /, ""))]);
  for (let number = 0; number === 0 || taken.has(suggestion); number++) {
    suggestion = `${VALUES[number % VALUES.length]}${Math.floor(number / VALUES.length) || ""}`;
  }
  if (input("value").value !== suggestion) input("value").value = suggestion;
}

/** Says which values a put would replace, and which it would keep as siblings. */
function preview() {
  const { name, node, context, last } = client(state.client);
  const records = copies().flatMap(({ held }) => held ?? []);
  /** @param {boolean} isSeen */
  const values = (isSeen) => {
    // The client still has a value in mind if only a write that it has not seen has replaced it.
    const known = records.filter((held) => !isSeen || !ahead(held.version_vector, context).length);
    const siblings = records
      .flatMap((held) => held.siblings)
      .filter(({ dot }) => covers(context, dot) === isSeen && !known.some((held) => hasReplaced(held, dot)));
    return [...new Set(siblings.flatMap(({ value }) => value ?? []))];
  };
  const onKey = state.operations.filter(({ key }) => key === state.key);
  const isOwn = (/** @type {string} */ text) =>
    onKey.some((operation) => operation.client === name && operation.request === `put ${text}`);
  return {
    who: displayName(name),
    // The response will change the client's context.
    isWaiting: last !== undefined && !last.ending,
    seen: values(true),
    unseen: values(false).filter((text) => !isOwn(text)),
    uncovered: values(false).filter(isOwn),
    // A snapshot does not say whether the key is a counter.
    isPlain:
      !onKey.some(({ request }) => request.startsWith("increment")) && !copies().some(({ held }) => held?.promised),
    warning: node ? obstacle(node, followedKey()) : "",
  };
}

/** @param {string[]} texts */
const valueList = (texts) =>
  texts.slice(0, 5).flatMap((text, index) => [index ? ", " : "", value(abridged(valueText(text), 24))]);

function drawPreview() {
  const { who, isWaiting, seen, unseen, uncovered, isPlain, warning } = preview();
  if (isWaiting) return setText("preview", `${who} is waiting for the response.`, "muted");
  if (!followedKey() && (state.source?.kind === "live" || state.operations.some(({ key }) => key === state.key))) {
    return setText("preview", "The copies of this key are not known.", "muted");
  }
  if (copies().some(({ held }) => held?.is_map)) {
    return setText("preview", "This key is a map, so it refuses a plain put. Use the command map put.", "muted");
  }
  const outcome = `so the put will add a sibling${isPlain ? "" : ", or be refused if this is a counter or a compare-and-set key"}`;
  update("preview", preview(), () => [
    seen.length
      ? ["The next put will replace ", ...valueList(seen), `, which ${who} has seen.`]
      : "The next put will replace nothing.",
    unseen.length > 0 && [` ${who} has not seen `, ...valueList(unseen), ...prose(`, ${outcome}.`)],
    uncovered.length > 0 && [
      " It will keep ",
      ...valueList(uncovered),
      ...prose(`: that put gave ${who} no new context. Get the key first.`),
    ],
    warning && html("span", { class: "bad" }, " ", prose(warning)),
  ]);
}

let shownConditions = "";
let shown = { key: "", source: state.source };

subscribe(() => {
  if (shown.source !== state.source) [suggestion, used, input("value").value] = ["", new Set(), ""];
  if (shown.key !== state.key || shown.source !== state.source) setText("key-answer", "");
  shown = { key: state.key, source: state.source };
  // The field may be empty while the user replaces the key. The form cannot be sent then.
  const isCleared = input("key").value === "" && document.activeElement === input("key");
  if (input("key").value !== state.key && !isCleared) input("key").value = state.key;
  // An old error would be misleading once the cluster has changed.
  const conditions = JSON.stringify([state.snapshot.faults, members().map(({ process }) => process)]);
  if (conditions !== shownConditions && byId("key-answer").querySelector(".bad")) setText("key-answer", "");
  shownConditions = conditions;
  setText(
    "task",
    isExperiment() ? "Try this: put as Alice, get as Bob, drag a line between them, put as both, heal." : "",
  );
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
  // The first snapshot of the live nodes may not have arrived yet.
  for (const verb of ["put", "get", "delete"]) input(verb).disabled = !node;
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
  const count = Math.max(replicasOf(0).length, Number(state.level) || 0);
  update("counts", count, () =>
    Array.from({ length: count }, (_, at) => html("option", { value: at + 1 }, `r=${at + 1}, w=${at + 1}`)),
  );
  if (input("level").value !== state.level) input("level").value = state.level;
  const keys = state.snapshot.keys.map((key) => key.name);
  update("keys", keys, () => keys.map((value) => html("option", { value })));
  suggestValue();
  drawPreview();
});

composer.addEventListener(
  "toggle",
  () => composer.open !== state.isComposing && change({ isComposing: composer.open }),
);
input("level").addEventListener("change", () => change({ level: input("level").value }));
input("key").addEventListener("input", () => follow(input("key").value));
input("key").addEventListener("blur", () => input("key").value || change({}));

input("via").addEventListener("change", () => {
  const choice = { node: input("via").value, afterUs: client(state.client).latestUs };
  change({ connections: new Map(state.connections).set(state.client, choice) });
});

// Enter in this field must not submit the form, which would write the key.
input("key").addEventListener("keydown", (event) => event.key === "Enter" && event.preventDefault());

/** @param {Source} source @param {string} verb */
async function operate(source, verb) {
  const [{ key, level }, text, via] = [state, input("value").value, client(state.client).node];
  const words = [verb, ...source.quote(verb === "put" ? [key, text] : [key]), "via", via];
  if (level !== "majority" && level !== "sloppy") words.push(`${verb === "get" ? "r" : "w"}=${level}`);
  if (level === "sloppy" && verb !== "get") words.push("sloppy");
  const reply = await run([...words, "as", state.client].join(" "));
  if (verb === "put" && reply.ok && input("value").value === text) {
    used.add(text);
    suggestion = text;
    suggestValue();
  }
  return reply;
}

/** The requests that have no response yet. Sending one again would write its value twice. */
const inFlight = new Set();

onSubmit("key-form", async ({ submitter }) => {
  const { source } = state;
  const request = JSON.stringify([submitter?.id, state.client, state.key, input("value").value]);
  if (!source || !submitter || inFlight.has(request)) return;
  inFlight.add(request);
  setText("key-answer", "running…", "muted");
  const reply = await operate(source, submitter.id).catch(failure);
  inFlight.delete(request);
  if (state.source === source) setText("key-answer", `Last response: ${replyText(reply)}`, reply.ok ? "muted" : "bad");
});
