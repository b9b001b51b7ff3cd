// Calls the lab's API. The access token is the fragment of the page's URL.

/** @param {string} name @param {string | Blob} body @param {AbortSignal} [signal] */
export async function call(name, body = "", signal = undefined) {
  const headers = { Authorization: `Bearer ${location.hash.slice(1)}` };
  const response = await fetch(`api/${name}`, { method: "POST", headers, body, signal }).catch((error) => {
    if (signal?.aborted && error.name !== "TimeoutError") throw error;
    throw new Error(
      "The lab is not responding. If it has exited, run `starling lab --web` and open the URL that it prints.",
    );
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));
