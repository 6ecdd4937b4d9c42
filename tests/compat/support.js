'use strict';
/*
 * Shared helpers for the JavaScript programs: the addresses from test_clients.py, the limiter scripts, test data and
 * the expected errors. Each program is a flat list of node:test cases, and test_clients.py parses its TAP output.
 */

const assert = require('node:assert/strict');
const crypto = require('node:crypto');
const fs = require('node:fs');
const path = require('node:path');
const { once } = require('node:events');
const nodeTest = require('node:test');

const host = '127.0.0.1';
const port = Number(process.env.KEYWAY_PORT);
const clusterPort = Number(process.env.KEYWAY_CLUSTER_PORT);
const auth = { port: Number(process.env.KEYWAY_AUTH_PORT), password: process.env.KEYWAY_AUTH_PASSWORD };

if (!port || !auth.port) throw new Error('KEYWAY_PORT and KEYWAY_AUTH_PORT are set by test_clients.py');

const script = (name) => fs.readFileSync(path.join(__dirname, `${name}.lua`), 'utf8');

/* Returns deterministic pseudorandom bytes. They do not repeat, so shifted data cannot go unnoticed. */
function bytes(size) {
  const key = crypto.createHash('sha256').update(String(size)).digest();
  const stream = crypto.createCipheriv('aes-256-ctr', key, Buffer.alloc(16));
  return stream.update(Buffer.alloc(size));
}

const digest = (data) => crypto.createHash('sha1').update(data).digest('hex');

/* Returns the numbers from 0 to n - 1. */
const range = (n) => Array.from({ length: n }, (_, i) => i);

const timeScale = Number(process.env.KEYWAY_TIME_SCALE || 1);

/* Polls until cond() is true. Use it to wait for the effects of another connection. */
async function until(cond, what, timeoutMs = 15000 * timeScale) {
  const deadline = Date.now() + timeoutMs;
  while (!(await cond())) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/* A case that times out fails under its own name, and the program continues with the next one. */
const caseMs = 120000 * timeScale;
const test = (name, fn) => nodeTest.test(name, { timeout: caseMs }, fn);

/* Records the arguments of each call to `push`. wait(n) returns the calls once there are at least n. */
function inbox() {
  const calls = [];
  const push = (...args) => {
    calls.push(args);
  };
  const wait = async (n) => {
    await until(() => calls.length >= n, `${n} messages, starting from ${calls.length}`);
    return calls;
  };
  return { calls, push, wait };
}

/* Returns a factory of ioredis clients for the proxy. All of them are closed after the last case. */
function ioredisFactory(Redis) {
  const opened = [];
  nodeTest.after(() => opened.forEach((client) => client.disconnect()));
  return (options = {}) => {
    const client = new Redis({ host, port, maxRetriesPerRequest: 0, ...options });
    opened.push(client);
    return client;
  };
}

/*
 * Returns a function that counts the blocked clients on the nodes. The proxy's CLIENT LIST can show a client as blocked
 * before its command has reached a node.
 */
function blockedCounter(connect) {
  const login = { username: process.env.KEYWAY_NODE_USER, password: process.env.KEYWAY_NODE_PASSWORD };
  const nodes = process.env.KEYWAY_NODE_PORTS.split(' ').map((nodePort) => connect({ port: Number(nodePort), ...login }));
  return async () => {
    const texts = await Promise.all(nodes.map((node) => node.info('clients')));
    return texts.reduce((sum, text) => sum + Number(/blocked_clients:(\d+)/.exec(text)[1]), 0);
  };
}

/*
 * Returns a factory of connected node-redis clients. Reconnection is off by default, so a lost connection fails the
 * test.
 */
function nodeRedisFactory({ createClient }, defaults = {}) {
  const opened = [];
  nodeTest.after(() => opened.filter((client) => client.isOpen).forEach((client) => (client.destroy ?? client.disconnect).call(client)));
  return async (options = {}) => {
    const client = createClient({ socket: { host, port, reconnectStrategy: false }, ...defaults, ...options });
    client.on('error', () => {});
    opened.push(client);
    await client.connect();
    return client;
  };
}

const errors = {
  wrongType: /WRONGTYPE Operation against a key holding the wrong kind of value/,
  crossSlot: /CROSSSLOT Cannot write to keys on different shards.*hash tag/,
  notServed: /is not supported through Keyway/,
  wrongPassword: /WRONGPASS/,
  noAuth: /NOAUTH Authentication required/,
};

module.exports = {
  assert,
  test,
  host,
  port,
  clusterPort,
  auth,
  script,
  bytes,
  digest,
  range,
  until,
  once,
  inbox,
  ioredisFactory,
  blockedCounter,
  nodeRedisFactory,
  errors,
};
