'use strict';
/*
 * The BullMQ workload of transactions.py: one queue with its default key names.
 *
 *   PORT fill JOBS      Adds that many jobs.
 *   PORT work SECONDS   Processes jobs and adds a new one for each, so that the backlog stays constant. Prints jobs per second.
 */

const path = require('node:path');
const { Queue, Worker } = require(path.join(__dirname, '../tests/compat/node_modules/bullmq'));

const CONCURRENCY = 10;
const [port, action, amount] = process.argv.slice(2);
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null };
const queue = new Queue('mail', { connection, defaultJobOptions: { removeOnComplete: true } });
const job = { name: 'welcome', data: { to: 'ann@example.com' } };

async function fill(count) {
  for (let added = 0; added < count; added += 500) await queue.addBulk(Array(Math.min(500, count - added)).fill(job));
}

async function work(seconds) {
  await fill(CONCURRENCY);
  const worker = new Worker('mail', () => queue.add(job.name, job.data).then(() => {}), { connection, concurrency: CONCURRENCY });
  let completed = 0;
  await new Promise((resolve, reject) => {
    let began;
    worker.on('error', reject);
    worker.on('failed', (_, error) => reject(error));
    worker.on('completed', () => {
      // The first jobs load the scripts, and are not measured.
      if (++completed === CONCURRENCY) began = performance.now();
      const elapsed = (performance.now() - began) / 1000;
      if (elapsed >= seconds) resolve(console.log((completed - CONCURRENCY) / elapsed));
    });
  });
}

({ fill, work })[action](Number(amount)).then(
  () => process.exit(0),
  (error) => {
    console.error(error.message);
    process.exit(1);
  }
);
