'use strict';
/* Tests rate-limiter-flexible on ioredis and node-redis. Limits must be exact, even with concurrent requests. */

const { assert, test, range, until, ioredisFactory, nodeRedisFactory } = require('./support');
const {
  RateLimiterRedis,
  RateLimiterMemory,
  RateLimiterUnion,
  RateLimiterQueue,
  RLWrapperBlackAndWhite,
  RateLimiterRes,
} = require('rate-limiter-flexible');

const ioredis5 = ioredisFactory(require('ioredis5'));
const ioredis6 = ioredisFactory(require('ioredis'));
const clients = [
  { name: 'ioredis 5', connect: async () => ({ storeClient: ioredis5() }) },
  { name: 'ioredis 6', connect: async () => ({ storeClient: ioredis6() }) },
  { name: 'node-redis 4', make: nodeRedisFactory(require('redis4')) },
  { name: 'node-redis 5', make: nodeRedisFactory(require('redis5')) },
  { name: 'node-redis 6', make: nodeRedisFactory(require('redis')) },
].map(({ name, make, connect }) => ({ name, connect: connect ?? (async () => ({ storeClient: await make(), useRedisPackage: true })) }));

/* Returns how many of the concurrent attempts succeeded. Every rejection must come from the limiter. */
async function passed(attempts) {
  const settled = await Promise.allSettled(attempts);
  const rejections = settled.filter(({ status }) => status === 'rejected');
  assert.ok(rejections.every(({ reason }) => reason instanceof RateLimiterRes), String(rejections[0]?.reason));
  return settled.length - rejections.length;
}

for (const { name, connect } of clients) {
  const keyPrefix = (what) => `${name.replace(/ /g, '-')}:${what}`;

  test(`${name}: exactly N concurrent requests pass for each of 30 keys`, async () => {
    const options = { points: 7, duration: 30, keyPrefix: keyPrefix('exact') };
    const limiters = await Promise.all(range(4).map(async () => new RateLimiterRedis({ ...(await connect()), ...options })));
    const sums = await Promise.all(range(30).map((k) => passed(range(20).map((i) => limiters[i % 4].consume(`user${k}`)))));
    assert.deepEqual(sums, range(30).map(() => 7));
    const result = await limiters[0].get('user3');
    assert.deepEqual([result.consumedPoints, result.remainingPoints], [20, 0]);
    assert.ok(result.msBeforeNext > 20000 && result.msBeforeNext <= 30000);
  });

  test(`${name}: points, penalty, reward, delete, set, and window expiration`, async () => {
    const store = await connect();
    const limiter = new RateLimiterRedis({ ...store, points: 10, duration: 60, keyPrefix: keyPrefix('points') });
    assert.equal((await limiter.consume('a', 4)).remainingPoints, 6);
    assert.equal((await limiter.penalty('a', 3)).consumedPoints, 7);
    assert.equal((await limiter.reward('a', 2)).consumedPoints, 5);
    assert.equal((await limiter.consume('a', 5)).remainingPoints, 0);
    const rejection = await limiter.consume('a').catch((e) => e);
    assert.ok(rejection instanceof RateLimiterRes && rejection.msBeforeNext > 0 && rejection.msBeforeNext <= 60000);
    // End the window early instead of waiting for it.
    const { storeClient } = store;
    await (storeClient.pExpire ?? storeClient.pexpire).call(storeClient, limiter.getKey('a'), 1);
    await until(async () => (await passed([limiter.consume('a', 0)])) === 1, 'the next window');
    assert.equal((await limiter.set('b', 9, 60)).consumedPoints, 9);
    assert.equal((await limiter.consume('b')).remainingPoints, 0);
    assert.equal(await limiter.delete('b'), true);
    assert.equal(await limiter.get('b'), null);
  });

  test(`${name}: a key is blocked explicitly and after exceeding its limit`, async () => {
    const limiter = new RateLimiterRedis({ ...(await connect()), points: 2, duration: 20, blockDuration: 40, keyPrefix: keyPrefix('block') });
    assert.equal(await passed(range(5).map(() => limiter.consume('a'))), 2);
    assert.ok((await limiter.get('a')).msBeforeNext > 30000);
    await limiter.block('b', 20);
    assert.equal(await passed([limiter.consume('b')]), 0);
    const { msBeforeNext } = await limiter.get('b');
    assert.ok(msBeforeNext > 15000 && msBeforeNext <= 20000);
    const inMemory = new RateLimiterRedis({
      ...(await connect()),
      points: 2,
      duration: 30,
      inMemoryBlockOnConsumed: 3,
      keyPrefix: keyPrefix('memory'),
    });
    for (const expected of [1, 1, 0, 0, 0]) assert.equal(await passed([inMemory.consume('a')]), expected);
    assert.equal((await inMemory.get('a')).consumedPoints, 3);
  });

  test(`${name}: the insurance limiter takes over when the store is unavailable`, async () => {
    const store = await connect();
    const insuranceLimiter = new RateLimiterMemory({ points: 3, duration: 30, keyPrefix: keyPrefix('insured') });
    const limiter = new RateLimiterRedis({ ...store, points: 5, duration: 30, insuranceLimiter, keyPrefix: keyPrefix('insured') });
    assert.equal(await passed(range(10).map(() => limiter.consume('a'))), 5);
    const { storeClient } = store;
    if (store.useRedisPackage) await (storeClient.destroy ?? storeClient.disconnect).call(storeClient);
    else {
      storeClient.disconnect();
      await until(() => storeClient.status === 'end', 'the connection to close');
    }
    assert.equal(await passed(range(10).map(() => limiter.consume('a'))), 3);
  });

  test(`${name}: union of two windows, the queue, a white list`, async () => {
    const store = await connect();
    const second = new RateLimiterRedis({ ...store, points: 3, duration: 30, keyPrefix: keyPrefix('second') });
    const hour = new RateLimiterRedis({ ...store, points: 4, duration: 3600, keyPrefix: keyPrefix('hour') });
    const both = new RateLimiterUnion(second, hour);
    const settled = await Promise.allSettled(range(6).map(() => both.consume('a')));
    assert.equal(settled.filter(({ status }) => status === 'fulfilled').length, 3);
    const five = new RateLimiterRedis({ ...store, points: 5, duration: 1, keyPrefix: keyPrefix('queue') });
    const queue = new RateLimiterQueue(five, { maxQueueSize: 100 });
    const remaining = await Promise.all(range(8).map(() => queue.removeTokens(1)));
    assert.equal(remaining.length, 8);
    const listed = new RLWrapperBlackAndWhite({ limiter: second, whiteList: ['vip'], blackList: ['banned'] });
    await Promise.all(range(20).map(() => listed.consume('vip')));
    await assert.rejects(listed.consume('banned'));
  });
}
