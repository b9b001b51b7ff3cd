// Calls the lab. The token is the fragment of the page's address.

/** @param {string} name @param {string | Blob} body @param {AbortSignal} [signal] */
export async function call(name, body = "", signal = undefined) {
  const headers = { Authorization: `Bearer ${location.hash.slice(1)}` };
  const response = await fetch(`api/${name}`, { method: "POST", headers, body, signal }).catch((error) => {
    if (signal?.aborted && error.name !== "TimeoutError") throw error;
    throw new Error(
      "The lab does not answer. If it has ended, `starling lab --web` starts one and prints its address.",
    );
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));
