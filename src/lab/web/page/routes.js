// The page's URL. The query says what is shown, as in ?lesson=split-brain&step=4, and the fragment is the lab's token.
// What does not fit in a URL, such as a file or a branch, is the state of the entry in the browser's history.

import { state } from "./store.js";

/** The URL of a view. @param {Record<string, string>} query */
export function urlOf(query) {
  const url = new URL(location.href);
  url.search = String(new URLSearchParams(query));
  return url.href;
}

/** Adds an entry to the browser's history. Only the user's move to another view does so. @param {Record<string, string>} query */
export const addEntry = (query) => history.pushState(null, "", urlOf(query));

export const currentQuery = () => Object.fromEntries(new URLSearchParams(location.search));

/** Updates the current entry. @param {Record<string, string>} query @param {unknown} [saved] */
export function updateEntry(query, saved = null) {
  if (!state.isLeaving) history.replaceState(saved, "", urlOf(query));
}

/** A click handler for a link, which leaves "open in a new tab" to the browser. @param {() => void} go */
export const onPlainClick = (go) => (/** @type {MouseEvent} */ event) => {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  go();
};

/** Shows the view with this query, as if the user had opened its URL. @param {Record<string, string>} query */
export function visit(query) {
  if (urlOf(query) !== location.href) addEntry(query);
  dispatchEvent(new PopStateEvent("popstate"));
}
