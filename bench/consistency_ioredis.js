'use strict';
/*
 * The ioredis workload of consistency_loads.py: 100 callers share one connection, and run a one-key limiter script for
 * different users. Each line on standard input starts a run of that many seconds, which prints its number of calls.
 * Argument: PORT.
 */

const path = require('node:path');
const readline = require('node:readline');
const Redis = require(path.join(__dirname, '../tests/compat/node_modules/ioredis'));

const CALLERS = 100;
const USERS = 100000;
const LIMITER = `
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return count <= tonumber(ARGV[2]) and 1 or 0`;

const redis = new Redis({ host: '127.0.0.1', port: Number(process.argv[2]) });
redis.defineCommand('limit', { numberOfKeys: 1, lua: LIMITER });

async function countCalls(seconds) {
  const deadline = performance.now() + 1000 * seconds;
  let calls = 0;
  const caller = async () => {
    while (performance.now() < deadline) {
      await redis.limit(`calls:${Math.floor(Math.random() * USERS)}`, 600000, 100);
      calls++;
    }
  };
  await Promise.all(Array.from({ length: CALLERS }, caller));
  return calls;
}

async function run() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    console.log(await countCalls(Number(line)));
  }
  redis.disconnect();
}

run().catch((error) => {
  console.error(error.message);
  process.exit(1);
});
