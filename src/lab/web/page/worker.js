// Runs the simulator for the static page. The module's exports are documented in course/wasm.rs.

/** @typedef {{ memory: WebAssembly.Memory, buffer(length: number): number, call(nameLength: number): number }} Simulator */

/** @returns {Promise<Simulator>} */
async function load() {
  const response = await fetch("simulator.wasm");
  if (!response.ok) throw new Error(`cannot load simulator.wasm: HTTP status ${response.status}`);
  // Unlike instantiateStreaming, this works whichever content type the web server sends.
  const { instance } = await WebAssembly.instantiate(await response.arrayBuffer());
  return /** @type {Simulator} */ (/** @type {unknown} */ (instance.exports));
}

const loaded = load();

addEventListener("message", async ({ data: { name, body } }) => {
  try {
    const simulator = await loaded;
    /** Views into the memory must not outlive a call, because it may grow. @param {number} length */
    const buffer = (length) => {
      const address = simulator.buffer(length) >>> 0;
      return new Uint8Array(simulator.memory.buffer, address, length);
    };
    const request = new Uint8Array(await new Blob([name, body]).arrayBuffer());
    buffer(request.length).set(request);
    const length = simulator.call(name.length);
    const response = new TextDecoder().decode(buffer(Math.abs(length)));
    postMessage(length < 0 ? { error: response } : { json: response });
  } catch (error) {
    postMessage({ error: `The simulator failed: ${error}` });
  }
});
