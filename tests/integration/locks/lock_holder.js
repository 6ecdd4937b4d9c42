'use strict';
/* Holds a lock until standard input ends, and prints what happens. The argument is JSON. See test_lock_examples.py. */

const { once } = require('node:events');
const fs = require('node:fs');
const { KeywayLock, LockBusy, LockLost } = require('../../../examples/keyway-lock');

const [urls, name, lease, wait, caFile] = JSON.parse(process.argv[2]);
const options = caFile ? { tls: { ca: fs.readFileSync(caFile) } } : {};
const lock = new KeywayLock(urls, name, { leaseMs: lease * 1000, waitMs: wait * 1000, ...options });
lock.signal.addEventListener('abort', () => console.log('lost'));

async function work() {
  console.log(String(lock.token));
  await once(process.stdin.resume(), 'end');
}

lock.run(work).then(
  () => console.log('released'),
  (error) => {
    if (!(error instanceof LockBusy || error instanceof LockLost)) throw error;
    console.log(error.constructor.name);
  },
);
