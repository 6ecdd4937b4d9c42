'use strict';
/* Kue for test_learned_libraries.py, under a prefix of its own. Every tenth job is delayed, or fails on its first attempt. */

const fs = require('node:fs');
const kue = require('kue');

const [action, port, count, prefix] = process.argv.slice(2);
const queue = kue.createQueue({ prefix, redis: { host: '127.0.0.1', port: Number(port) } });

function fail(error) {
  console.error(error);
  process.exit(1);
}

function save(n) {
  const job = queue.create(n % 2 ? 'mail' : 'video:encode', { n }).attempts(2).removeOnComplete(n % 3 === 0);
  if (n % 10 === 1) job.delay(50);
  return new Promise((resolve, reject) => job.save((error) => (error ? reject(error) : resolve())));
}

function perform(job, done) {
  if (job.data.n % 10 === 3 && !Number(job._attempts)) return done(new Error('first attempt'));
  job.log('done');
  fs.writeSync(1, `${job.data.n}\n`);
  done();
}

queue.on('error', fail);
if (action === 'enqueue') {
  Promise.all(Array.from({ length: count }, (_, n) => save(n))).then(() => process.exit(0), fail);
} else {
  for (const type of ['mail', 'video:encode']) queue.process(type, 2, perform);
}
