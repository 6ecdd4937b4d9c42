'use strict';
/*
 * Checks mutual exclusion with unmodified npm lock libraries.
 *
 * Usage: node lock_libraries.js PORT PORT ROUNDS DIRECTORY [LIBRARY]
 *
 * Five clients per library contend for one lock through the two proxies, while the test kills Redis nodes. Empty files
 * in DIRECTORY let it do that at the worst moments:
 *
 *   LIBRARY.ready   The program is connected, and waits for `start`.
 *   start           The test lets the clients acquire the lock.
 *   LIBRARY.held    A client has acquired it, and waits for `release`.
 *   LIBRARY.twice   A client has acquired it while another one held it.
 *   release         The test lets the holders release the lock, from now on after 5 ms.
 *
 * Prints one JSON line per library: `taken` (acquisitions), `together` (mutual exclusion violations), `thrown`
 * (exceptions) and `expired` (ms until an abandoned lock became free).
 * lock_libraries.py and lock_libraries.php do the same for the libraries that Debian packages.
 */

const crypto = require('node:crypto');
const fs = require('node:fs');
const { promisify } = require('node:util');
const Redis = require('ioredis');

const ports = process.argv.slice(2, 4).map(Number);
const rounds = Number(process.argv[4]);
const [directory, only] = process.argv.slice(5);
const CLIENTS = 5;
const LEASE = 60000; // ms; redlock 5 also counts the time that a client has waited for the lock
const SHORT = 1000;
const opened = [];

function connect(nth) {
  const client = new Redis({ host: '127.0.0.1', port: ports[nth % ports.length] });
  client.on('error', () => {});
  opened.push(() => client.disconnect());
  return client;
}

/* Like connect(), but for node-redis 4. `client.ready` resolves once it is connected. */
function connect4(nth) {
  const client = require('redis4').createClient({ url: `redis://127.0.0.1:${ports[nth % ports.length]}` });
  client.on('error', () => {});
  client.ready = client.connect();
  opened.push(() => client.disconnect().catch(() => {}));
  return client;
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const signal = (name) => fs.writeFileSync(`${directory}/${name}`, '');

async function waitFor(name) {
  while (!fs.existsSync(`${directory}/${name}`)) await pause(10);
}

/*
 * Each entry returns an acquire function for the nth client. That function takes the lock `name` for `lease` ms,
 * extends it if the library can, and returns a release function.
 */
const libraries = {
  redlock4(nth, name, lease) {
    const locker = new (require('redlock'))([connect(nth)], { retryCount: 1000, retryDelay: 10, retryJitter: 10 });
    return async () => {
      const lock = await locker.acquire(name, lease);
      return () => lock.unlock();
    };
  },
  redlock5(nth, name, lease) {
    const { default: Redlock } = require('redlock5');
    const locker = new Redlock([connect(nth)], { retryCount: 1000, retryDelay: 10, retryJitter: 10 });
    locker.on('error', () => {});
    return async () => {
      let lock = await locker.acquire([name, `${name}:too`], lease);
      lock = await lock.extend(lease);
      return () => lock.release();
    };
  },
  sesamecare(nth, name, lease) {
    const { Redlock } = require('@sesamecare-oss/redlock');
    const locker = new Redlock([connect(nth)], { retryCount: 1000, retryDelay: 10, retryJitter: 10 });
    locker.on('error', () => {});
    return async () => {
      let lock = await locker.acquire([name, `${name}:too`], lease);
      lock = await lock.extend(lease);
      return () => lock.release();
    };
  },
  universal(nth, name, lease) {
    const { createLock, IoredisAdapter } = require('redlock-universal');
    const adapter = new IoredisAdapter(connect(nth));
    const lock = createLock({ adapter, key: name, ttl: lease, retryAttempts: 1000, retryDelay: 10 });
    return async () => {
      const handle = await lock.acquire();
      if (!(await lock.extend(handle, lease))) throw new Error('not extended');
      return () => lock.release(handle);
    };
  },
  ioredisLock(nth, name, lease) {
    const client = connect(nth);
    return async () => {
      const lock = require('ioredis-lock').createLock(client, { timeout: lease, retries: 1000, delay: 10 });
      await lock.acquire(name);
      await lock.extend(lease);
      return () => lock.release();
    };
  },
  warlock(nth, name, lease) {
    const warlock = require('node-redis-warlock')(connect(nth));
    const lock = () =>
      new Promise((resolve, reject) => {
        warlock.lock(name, lease, (error, unlock, id) => (error ? reject(error) : resolve(unlock && { unlock, id })));
      });
    return async () => {
      let taken;
      while (!(taken = await lock())) await pause(10);
      if ((await warlock.touch(name, taken.id, lease)) !== 'OK') throw new Error('not extended');
      return promisify(taken.unlock);
    };
  },
  redisLock(nth, name, lease) {
    const client = connect4(nth);
    const lock = require('redis-lock')(client, 10);
    return async () => {
      await client.ready;
      return lock(name, lease);
    };
  },
  mutex(nth, name, lease) {
    const { Mutex } = require('redis-semaphore');
    const mutex = new Mutex(connect(nth), name, { acquireTimeout: 30000, lockTimeout: lease, refreshInterval: 0 });
    return async () => {
      await mutex.acquire();
      return () => mutex.release();
    };
  },
  semaphore(nth, name, lease) {
    const { Semaphore } = require('redis-semaphore');
    const semaphore = new Semaphore(connect(nth), name, 1, { acquireTimeout: 30000, lockTimeout: lease, refreshInterval: 0 });
    return async () => {
      await semaphore.acquire();
      return () => semaphore.release();
    };
  },
  redisson(nth, name, lease) {
    const { Redisson } = require('node-redisson');
    const redisson = new Redisson({ redis: { options: { host: '127.0.0.1', port: ports[nth % ports.length] } } });
    for (const client of [redisson.redis, redisson.subscribeRedis]) if (client) opened.push(() => client.disconnect());
    return async () => {
      const lock = redisson.getLock(name);
      // Avoid lock(), which can miss the unlock message and then waits for the rest of the lease.
      while (!(await lock.tryLock(0n, BigInt(lease)))) await pause(10);
      return () => lock.unlock();
    };
  },
  simple(nth, name, lease) {
    const { lock } = require('simple-redis-mutex');
    const client = connect4(nth);
    return async () => {
      await client.ready;
      return lock(client, name, { timeout: lease, pollingInterval: 500 });
    };
  },
};

const newName = (library) => `lock:${library}:${crypto.randomUUID()}`;

/* Returns how many ms another client waits for an abandoned lock. The result must be at least SHORT. */
async function expire(library) {
  const name = newName(library);
  const take = libraries[library](0, name, SHORT);
  let began;
  for (let taken = false; !taken; ) {
    began = performance.now();
    taken = await take().catch(() => pause(20));
  }
  const release = await libraries[library](1, name, LEASE)();
  const waited = performance.now() - began;
  await release();
  return Math.ceil(waited);
}

async function contend(library) {
  const name = newName(library);
  const count = { library, taken: 0, together: 0, thrown: 0, why: '' };
  let inside = 0;
  const client = async (take) => {
    for (let done = 0; done < rounds; ) {
      try {
        const release = await take();
        inside += 1;
        if (inside > 1) count.together += 1;
        signal(`${library}.${inside > 1 ? 'twice' : 'held'}`);
        await waitFor('release');
        await pause(5);
        inside -= 1;
        count.taken += 1;
        done += 1;
        await release();
      } catch (error) {
        count.thrown += 1;
        count.why ||= String(error);
        await pause(20);
      }
    }
  };
  const takes = Array.from({ length: CLIENTS }, (_, nth) => libraries[library](nth, name, LEASE));
  count.expired = await expire(library);
  signal(`${library}.ready`);
  await waitFor('start');
  await Promise.all(takes.map(client));
  console.log(JSON.stringify(count));
}

async function main() {
  const names = Object.keys(libraries).filter((name) => !only || only === name);
  await Promise.all(names.map(contend));
  opened.forEach((close) => close());
  process.exit(0);
}

process.on('unhandledRejection', (error) => console.error('unhandled', error));
main();
