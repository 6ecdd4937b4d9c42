'use strict';
/*
 * Tests express-session with connect-redis, over HTTP with cookies. The store uses node-redis directly, and ioredis
 * through a small adapter.
 */

const { assert, test, range, until, once, ioredisFactory, nodeRedisFactory } = require('./support');
const nodeTest = require('node:test');
const express = require('express');
const session = require('express-session');
const Redis = require('ioredis');

/* Implements the node-redis methods that connect-redis calls on top of ioredis. */
const adapt = (redis) => ({
  get: (key) => redis.get(key),
  set: (key, value, { expiration }) => redis.set(key, value, expiration.type, expiration.value),
  expire: (key, seconds) => redis.expire(key, seconds),
  del: (keys) => redis.del(...keys),
  mGet: (keys) => redis.mget(...keys),
  scanIterator: ({ MATCH, COUNT }) => redis.scanStream({ match: MATCH, count: COUNT }),
});

const connectIoredis = ioredisFactory(Redis);
const connectNodeRedis = Object.fromEntries(
  [['4', 'redis4'], ['5', 'redis5'], ['6', 'redis']].map(([version, library]) => [version, nodeRedisFactory(require(library))])
);

/* connect-redis passes the expiration in the format of node-redis 5, which version 4 ignores. */
const forFour = (client) => ({
  ...adapt({}),
  get: (key) => client.get(key),
  set: (key, value, { expiration }) => client.set(key, value, { EX: expiration.value }),
  expire: (key, seconds) => client.expire(key, seconds),
  del: (keys) => client.del(keys),
  mGet: (keys) => client.mGet(keys),
  scanIterator: async function* (options) {
    for await (const key of client.scanIterator(options)) yield [key];
  },
});

const stores = [
  { name: 'node-redis 4', client: async () => forFour(await connectNodeRedis['4']()) },
  { name: 'node-redis 5', client: () => connectNodeRedis['5']() },
  { name: 'node-redis 6', client: () => connectNodeRedis['6']() },
  { name: 'ioredis', client: async () => adapt(connectIoredis()) },
];

const servers = [];
nodeTest.after(() => servers.forEach((server) => (server.closeAllConnections(), server.close())));

/* Starts the application. A login records the user's session and revokes the previous one. */
async function start(client, prefix) {
  const redis = connectIoredis();
  const { RedisStore } = await import('connect-redis'); // It cannot be loaded with require().
  const store = new RedisStore({ client, prefix: `${prefix}sess:` });
  const app = express();
  app.use(session({ store, secret: 'a secret', resave: false, saveUninitialized: false, cookie: { maxAge: 600000 } }));
  app.post('/login/:user', async (req, res, next) => {
    try {
      const key = `${prefix}user:${req.params.user}`;
      req.session.user = req.params.user;
      req.session.visits = 0;
      await new Promise((done, failed) => req.session.save((e) => (e ? failed(e) : done())));
      const old = await redis.set(key, req.sessionID, 'EX', 600, 'GET');
      if (old && old !== req.sessionID) await store.destroy(old);
      res.json({ id: req.sessionID });
    } catch (e) {
      next(e);
    }
  });
  app.get('/me', (req, res) => {
    if (!req.session.user) return res.status(401).end();
    req.session.visits += 1;
    res.json({ user: req.session.user, visits: req.session.visits });
  });
  app.post('/logout', (req, res, next) => req.session.destroy((e) => (e ? next(e) : res.end())));
  const server = app.listen(0, '127.0.0.1');
  servers.push(server);
  await once(server, 'listening');
  return { store, redis, url: `http://127.0.0.1:${server.address().port}` };
}

/* Returns a request function that keeps its cookie, like a browser. */
function browser(url) {
  let cookie;
  return async (method, path) => {
    const response = await fetch(url + path, { method, headers: cookie ? { cookie } : {} });
    const set = response.headers.get('set-cookie');
    if (set) cookie = set.split(';')[0];
    const text = await response.text();
    return { status: response.status, body: text && response.status === 200 ? JSON.parse(text) : text };
  };
}

for (const { name, client } of stores) {
  const prefix = `${name.replace(/ /g, '-')}:`;

  test(`${name}: login, 20 visits, TTL, logout`, async () => {
    const { store, redis, url } = await start(await client(), prefix);
    const request = browser(url);
    assert.equal((await request('GET', '/me')).status, 401);
    const { id } = (await request('POST', '/login/ann')).body;
    for (const i of range(20)) assert.deepEqual((await request('GET', '/me')).body, { user: 'ann', visits: i + 1 });
    const ttl = await redis.ttl(`${prefix}sess:${id}`);
    assert.ok(ttl > 590 && ttl <= 600, `ttl ${ttl}`);
    assert.deepEqual((await store.ids()).includes(id), true);
    await request('POST', '/logout');
    assert.equal(await redis.exists(`${prefix}sess:${id}`), 0);
    assert.equal((await request('GET', '/me')).status, 401);
    await store.clear();
  });

  test(`${name}: one session per user: a second login revokes the first`, async () => {
    const { store, redis, url } = await start(await client(), prefix);
    const [laptop, phone] = [browser(url), browser(url)];
    await laptop('POST', '/login/bob');
    assert.equal((await laptop('GET', '/me')).status, 200);
    const { id } = (await phone('POST', '/login/bob')).body;
    assert.equal((await laptop('GET', '/me')).status, 401);
    assert.deepEqual((await phone('GET', '/me')).body, { user: 'bob', visits: 1 });
    assert.equal(await redis.get(`${prefix}user:bob`), id);
    // Each login saves its session before SET ... GET replaces the previous ID, so exactly one concurrent login
    // survives.
    const many = range(20).map(() => browser(url));
    await Promise.all(many.map((request) => request('POST', '/login/eve')));
    const alive = async () => (await Promise.all(many.map((request) => request('GET', '/me')))).filter(({ status }) => status === 200).length;
    const last = await redis.get(`${prefix}user:eve`);
    assert.equal(await alive(), 1);
    assert.equal(await redis.exists(`${prefix}sess:${last}`), 1);
    await store.clear();
  });

  test(`${name}: 100 concurrent users, and the store's all, length and clear`, async () => {
    const { store, url } = await start(await client(), prefix);
    await Promise.all(
      range(100).map(async (u) => {
        const request = browser(url);
        await request('POST', `/login/user${u}`);
        assert.deepEqual((await request('GET', '/me')).body, { user: `user${u}`, visits: 1 });
      })
    );
    assert.equal(await store.length(), 100);
    const all = await store.all();
    assert.deepEqual(all.map(({ user }) => user).sort(), range(100).map((u) => `user${u}`).sort());
    await store.clear();
    assert.equal(await store.length(), 0);
  });

  test(`${name}: touch updates the TTL, and an expired session is rejected`, async () => {
    const { store, redis, url } = await start(await client(), prefix);
    const request = browser(url);
    const { id } = (await request('POST', '/login/tom')).body;
    await redis.expire(`${prefix}sess:${id}`, 100);
    await request('GET', '/me');
    assert.ok((await redis.ttl(`${prefix}sess:${id}`)) > 500);
    await store.touch(id, { cookie: { expires: new Date(Date.now() + 50000) } });
    assert.ok((await redis.ttl(`${prefix}sess:${id}`)) <= 50);
    await redis.pexpire(`${prefix}sess:${id}`, 1);
    await until(async () => (await redis.exists(`${prefix}sess:${id}`)) === 0, 'the session to expire');
    assert.equal((await request('GET', '/me')).status, 401);
    await store.clear();
  });
}
