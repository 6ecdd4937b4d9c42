'use strict';
/*
 * Drains a proxy under clients that support maintenance notifications. The clients start on the proxy that has a
 * password. Those behind the load balancer have none, and accept any.
 */

const Redis = require('ioredis');
const redis = require('redis');
const { assert, test, host, port, auth, range, until, ioredisFactory, nodeRedisFactory } = require('./support');

const connect = ioredisFactory(Redis);
const nodeRedis = nodeRedisFactory(redis, { RESP: 3, password: auth.password, commandOptions: { timeout: 0 } });
const admin = connect({ ...auth, protocol: 2 });
const target = connect({ protocol: 2 });

/* Each library with its default settings for maintenance and reconnection. */
const libraries = {
  ioredis: async (options) => connect({ ...auth, protocol: 3, maxRetriesPerRequest: 20, ...options }),
  'node-redis': (options) => nodeRedis({ socket: { host, port: auth.port }, ...options }),
};

async function drain(...options) {
  await admin.call('KEYWAY', 'DRAIN', 'START', 'DELAY', 0, ...options);
  await until(async () => (await admin.call('KEYWAY', 'DRAIN', 'STATUS'))[1] === 'drained', 'the drain');
}

const portOf = async (client) => Number((await client.info('server')).match(/tcp_port:(\d+)/)[1]);

/* Runs `action` while 20 loops increment a counter, and checks that no increment failed, was lost or ran twice. */
async function underLoad(client, key, action) {
  const problems = [];
  for (const event of ['error', 'reconnecting']) client.on(event, (reason) => problems.push(`${event}: ${reason}`));
  let count = 0;
  let stop = false;
  const loops = range(20).map(async () => {
    while (!stop) await client.incr(key).then(() => count++, (error) => problems.push(error.message));
  });
  await until(() => count > 100, 'load before the drain');
  await action();
  const before = count;
  await until(() => count > before + 100, 'load after the drain');
  stop = true;
  await Promise.all(loops);
  assert.deepEqual(problems, []);
  assert.equal(Number(await target.get(key)), count);
}

for (const [name, open] of Object.entries(libraries)) {
  const close = (client) => (client.destroy ?? client.disconnect).call(client);

  test(`${name} follows MOVING without an error`, async () => {
    /* The drain ends in time only if the client closes its old connection. */
    await admin.config('SET', 'drain-timeout', 600);
    const client = await open();
    await underLoad(client, `${name}:moved`, () => drain('REDIRECT', `${host}:${port}`));
    assert.notEqual(await portOf(client), auth.port);
    close(client);
  });

  test(`${name} keeps its selected database`, async () => {
    const client = await open();
    await client.select(3);
    await client.set(name, 'in 3');
    const reconnected = new Promise((resolve) => client.once('ready', resolve));
    await drain('REDIRECT', `${host}:${port}`);
    await reconnected;
    assert.equal(await client.get(name), 'in 3');
    close(client);
  });

  test(`${name} does not lose its WATCH`, async () => {
    await admin.config('SET', 'drain-timeout', 600);
    const client = await open();
    const key = `${name}:watched`;
    await client.watch(key);
    await admin.call('KEYWAY', 'DRAIN', 'START', 'DELAY', 0, 'REDIRECT', `${host}:${port}`);
    await target.set(key, 'changed');
    const result = await client.multi().set(key, 'overwritten').exec().catch((error) => error);
    assert.ok(result === null || result instanceof redis.WatchError, String(result));
    assert.equal(await target.get(key), 'changed');
    close(client);
  });

  test(`${name} accepts MOVING without an endpoint, for the endpoint type "none"`, async () => {
    await admin.config('SET', 'drain-timeout', 600);
    const client = await open({ maintEndpointType: 'none' });
    await client.ping();
    /* The client waits for half of the timeout, so only check that it accepts the notification and keeps working. */
    await underLoad(client, `${name}:none`, () => admin.call('KEYWAY', 'DRAIN', 'START', 'DELAY', 0));
    assert.equal((await admin.call('KEYWAY', 'DRAIN', 'STATUS'))[1], 'closing');
    close(client);
  });
}
