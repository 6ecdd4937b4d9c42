// For test_sentinel_clients.py: increments a counter forever, with the package that the argument names.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');

const name = process.argv[2];
const library = require(name);
const sentinels = process.env.SENTINEL_PORTS.split(' ').map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const timeouts = Boolean(process.env.SENTINEL_TIMEOUTS); // the settings that the docs give for frozen proxies
const report = (error) => console.log('error', error.message);
const notice = (error) => console.log('notice', error.message ?? error);

function connect() {
  if (name.startsWith('ioredis')) {
    const extra = timeouts ? { failoverDetector: true, sentinelCommandTimeout: 1000 } : {};
    return new library.Redis({ name: 'mymaster', sentinels, password: 'data', sentinelPassword: 'watch', ...extra }).on('error', notice);
  }
  const options = { nodeClientOptions: { password: 'data' }, sentinelClientOptions: { password: 'watch' } };
  if (timeouts) Object.assign(options.sentinelClientOptions, { pingInterval: 500, socket: { socketTimeout: 2000 } });
  return library.createSentinel({ name: 'mymaster', sentinelRootNodes: sentinels, ...options }).on('error', notice).connect();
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
