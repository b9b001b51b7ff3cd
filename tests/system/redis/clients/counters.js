// Uses node-redis with its default options, and so one connection, through the gateway whose URL is the first
// argument. Repeats its check until standard input is closed, and exits with an error if a counter is wrong.

import assert from "node:assert/strict";
import { createClient } from "redis";

const ROUNDS_MAX = 10_000;
const INCREMENTS = 2_000;
const COUNTERS = 100;

const client = await createClient({ url: process.argv[2] }).connect();
const names = Array.from({ length: INCREMENTS }, (_, index) => `counter:${index % COUNTERS}`);

process.stdin.resume();
for (let round = 0; round < ROUNDS_MAX && !process.stdin.readableEnded; round++) {
  const counts = await Promise.all(names.map((name) => client.incr(name)));
  const expected = names.map((_, index) => Math.floor((round * INCREMENTS + index) / COUNTERS) + 1);
  assert.deepEqual(counts, expected);
  console.log(round);
}
await client.close();
