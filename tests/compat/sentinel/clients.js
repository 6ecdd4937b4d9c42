// For test_sentinel_clients.py: increments a counter forever, with the package that the argument names.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');

const name = process.argv[2];
const library = require(name);
const sentinels = process.env.SENTINEL_PORTS.split(' ').map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const report = (error) => console.log('error', error.message);

function connect() {
  if (name.startsWith('ioredis')) {
    return new library.Redis({ name: 'mymaster', sentinels, password: 'data', sentinelPassword: 'watch' }).on('error', report);
  }
  const options = { nodeClientOptions: { password: 'data' }, sentinelClientOptions: { password: 'watch' } };
  return library.createSentinel({ name: 'mymaster', sentinelRootNodes: sentinels, ...options }).on('error', report).connect();
}

async function main() {
  const client = await connect();
  for (;;) {
    const started = Date.now() / 1000;
    await client.incr(name).then(() => console.log('ok', started, Date.now() / 1000), report);
    await sleep(50);
  }
}

main();
