// Calls the backend: the lab's server or, on the static page, the simulator in a Web Worker.

export const isStatic = document.body.dataset.backend === "wasm";

/** The lab's access token is the fragment of the page's URL. @type {typeof call} */
async function callLab(name, body = "", signal = undefined) {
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

/** A worker that has finished its call. Reusing it saves compiling the module again. @type {Worker | undefined} */
let idle;

/** A run cannot be interrupted, so cancelling it terminates its worker. @type {typeof call} */
function callWorker(name, body = "", signal = undefined) {
  const worker = idle ?? new Worker("worker.js");
  idle = undefined;
  return new Promise((resolve, reject) => {
    /** @param {unknown} error */
    const fail = (error) => {
      worker.terminate();
      reject(error);
    };
    const cancel = () => fail(signal?.reason);
    signal?.addEventListener("abort", cancel);
    worker.onerror = () => fail(new Error("The simulator could not be loaded. Reload the page to try again."));
    worker.onmessage = ({ data }) => {
      signal?.removeEventListener("abort", cancel);
      if (data.error !== undefined) return fail(new Error(data.error));
      idle = worker;
      resolve(JSON.parse(data.json));
    };
    worker.postMessage({ name, body });
  });
}

/** @param {string} name @param {string | ArrayBuffer} [body] @param {AbortSignal} [signal] @returns {Promise<any>} */
export function call(name, body, signal) {
  return (isStatic ? callWorker : callLab)(name, body, signal);
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));
