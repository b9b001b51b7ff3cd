// DOM helpers. Strings become text nodes, so user input is never parsed as markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | false | undefined | ((event: any) => void)>} Attributes */

/** @template {HTMLElement | SVGElement} E @param {E} element @param {Attributes} attributes @param {(Child | Child[])[]} children */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === false || value === undefined) continue;
    if (typeof value === "function") element.addEventListener(name, value);
    else if (name.startsWith("--")) element.style.setProperty(name, String(value));
    else element.setAttribute(name, String(value));
  }
  for (const child of children.flat()) if (child) element.append(child);
  return element;
}

/** @param {string} tag @param {Attributes} attributes @param {(Child | Child[])[]} children */
export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** @param {string} tag @param {Attributes} attributes @param {(Child | Child[])[]} children */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} id */
export const input = (id) => /** @type {HTMLInputElement} */ (byId(id));

/** @param {string} id */
export const dialog = (id) => /** @type {HTMLDialogElement} */ (byId(id));

/** @type {Map<string, string>} */
const shown = new Map();

/** Makes `update` rebuild every element, because their event handlers may refer to a source that is gone. */
export const forgetShown = () => shown.clear();

/**
 * Rebuilds the children of an element if `data` has changed. The focus stays on the child with the same `data-id`,
 * or else moves to the first child that has one.
 * @param {string} id @param {unknown} data @param {() => (Child | Child[])[]} build
 */
export function update(id, data, build) {
  const json = JSON.stringify([data]);
  if (shown.get(id) === json) return;
  shown.set(id, json);
  const element = byId(id);
  const focused = element.querySelector(":focus")?.getAttribute("data-id");
  const children = build();
  element.replaceChildren();
  fill(element, {}, children);
  if (!focused) return;
  const next = element.querySelector(`[data-id="${CSS.escape(focused)}"]`) ?? element.querySelector("[data-id]");
  /** @type {HTMLElement | null} */ (next)?.focus({ preventScroll: true });
}

/** @param {string} id @param {string} text @param {string} [tone] a class, such as "good" or "bad" */
export function setText(id, text, tone) {
  update(id, [text, tone], () => [text && html("span", { class: tone }, text)]);
}

/** @param {string} id @param {(event: SubmitEvent) => void} handle */
export function onSubmit(id, handle) {
  byId(id).addEventListener("submit", (event) => {
    event.preventDefault();
    handle(event);
  });
}

/** @param {(Child | Child[])[]} headings */
export const headRow = (headings) =>
  html(
    "tr",
    {},
    headings.map((heading) => html("th", { scope: "col" }, heading)),
  );

/** @param {(Child | Child[])[]} cells @param {Attributes} attributes */
export const row = (cells, attributes = {}) =>
  html(
    "tr",
    attributes,
    cells.map((cell) => html("td", {}, cell)),
  );

/** @param {number} number */
export const grouped = (number) => number.toLocaleString("en");

/** Shortens a text to at most `max` characters. @param {string} text @param {number} max */
export function abridged(text, max) {
  const characters = [...text.slice(0, 2 * max + 2)];
  return characters.length > max ? `${characters.slice(0, max - 1).join("")}…` : text;
}

/** Joins words as in "a, b and c". @param {string[]} words */
export const listed = (words) => new Intl.ListFormat("en-GB").format(words);

/** @param {number} us */
export function duration(us) {
  if (us < 1e6) return `${us < 1e4 ? (us / 1000).toFixed(1) : Math.round(us / 1000)} ms`;
  return us < 6e8
    ? `${(us / 1e6).toFixed(1)} s`
    : us < 3.3e9
      ? `${Math.round(us / 6e7)} min`
      : `${Math.round(us / 3.6e9)} h`;
}

/** @param {string} label @param {() => void} click @param {Attributes} attributes */
export const button = (label, click, attributes = {}) =>
  html("button", { type: "button", click, ...attributes }, label);
