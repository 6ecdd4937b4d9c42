'use strict';
/*
 * The ioredis workload of contention.py: 100 callers share one connection. Every 50th request is a MULTI on unrelated
 * keys, and the others are GETs. Prints the requests per second. Arguments: PORT SECONDS PREFIX.
 */

const path = require('node:path');
const Redis = require(path.join(__dirname, '../tests/compat/node_modules/ioredis'));

const [port, seconds] = process.argv.slice(2, 4).map(Number);
const prefix = process.argv[4];
const redis = new Redis({ host: '127.0.0.1', port });
let sent = 0;

async function request() {
  const key = `${prefix}:${++sent}`;
  if (sent % 50) return redis.get(key);
  for (const [error] of await redis.multi().hset(`user:${key}`, 'score', 1).rpush(`history:${key}`, 1).exec()) {
    if (error) throw error;
  }
}

async function rate(duration) {
  const [before, began] = [sent, performance.now()];
  const caller = async () => {
    while (performance.now() < began + 1000 * duration) await request();
  };
  await Promise.all(Array.from({ length: 100 }, caller));
  return (1000 * (sent - before)) / (performance.now() - began);
}

async function run() {
  await rate(0.3); // connects, and lets Node.js compile the code
  console.log(await rate(seconds));
  redis.disconnect();
}

run().catch((error) => {
  console.error(error.message);
  process.exit(1);
});
