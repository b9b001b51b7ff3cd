// Uses ioredis and rate-limiter-flexible through the gateways whose URLs are the arguments.
// Repeats its checks until standard input is closed, and exits with an error if any request fails.

import assert from "node:assert/strict";
import { Redis } from "ioredis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";

const ROUNDS_MAX = 10_000;

// Reconnecting would hide a dropped connection. Each connection runs its commands in order, so it takes
// several per gateway to make requests compete.
const clients = process.argv
  .slice(2)
  .flatMap((url) => Array.from({ length: 20 }, () => new Redis(url, { retryStrategy: () => null })));
const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 10, duration: 3600 }));

/** @param {string} name */
async function checkCommands(name) {
  const [first, last] = [clients[0], clients[clients.length - 1]];
  const replies = await first.multi().hset(name, { user: "ada" }).expire(name, 600).exec();
  assert.deepEqual(replies?.flat(), [null, 1, null, 1]);
  assert.deepEqual(await last.hgetall(name), { user: "ada" });
  const pipelined = [last.del(name), last.incr(name), last.incr(name), last.getdel(name)];
  assert.deepEqual(await Promise.all(pipelined), [1, 1, 2, "2"]);
}

/** @param {string} name */
async function checkLock(name) {
  const replies = await Promise.all(clients.map((client, index) => client.set(name, index, "EX", 600, "NX")));
  assert.equal(replies.filter((reply) => reply === "OK").length, 1);
  assert.equal(await clients[0].get(name), String(replies.indexOf("OK")));
}

/** @param {string} name */
async function checkRateLimit(name) {
  const requests = Array.from({ length: 200 }, (_, index) => limiters[index % limiters.length].consume(name));
  const refused = (await Promise.allSettled(requests)).filter((result) => result.status === "rejected");
  for (const { reason } of refused) {
    if (!(reason instanceof RateLimiterRes)) throw reason;
  }
  assert.equal(requests.length - refused.length, 10);
  assert.equal((await limiters[0].get(name))?.consumedPoints, 200);
}

process.stdin.resume();
for (let round = 0; round < ROUNDS_MAX && !process.stdin.readableEnded; round++) {
  await Promise.all([checkCommands, checkLock, checkRateLimit].map((check) => check(`${check.name}:${round}`)));
  console.log(round);
}
await Promise.all(clients.map((client) => client.quit()));
