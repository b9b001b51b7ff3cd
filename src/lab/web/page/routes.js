// The page's URL. The query says what is shown, as in ?lesson=split-brain&step=4, and the fragment is the lab's token.

/** The URL of a view. @param {Record<string, string>} query */
export function urlOf(query) {
  const url = new URL(location.href);
  url.search = String(new URLSearchParams(query));
  return url.href;
}

/** Records the current view. Steps of one tour share an entry in the browser's history. @param {Record<string, string>} query */
export function navigate(query) {
  const [now, next] = [new URLSearchParams(location.search), new URLSearchParams(query)];
  for (const parameters of [now, next]) parameters.delete("step");
  history[String(now) === String(next) ? "replaceState" : "pushState"](null, "", urlOf(query));
}

/** A click handler for a link, which leaves "open in a new tab" to the browser. @param {() => void} go */
export const onPlainClick = (go) => (/** @type {MouseEvent} */ event) => {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  go();
};

/** Shows the view with this query, as if the user had opened its URL. @param {Record<string, string>} query */
export function visit(query) {
  navigate(query);
  dispatchEvent(new PopStateEvent("popstate"));
}
