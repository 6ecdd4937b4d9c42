'use strict';
/*
 * The BullMQ workload of families.py: processes JOBS jobs in three queues, with one worker each.
 * Arguments: PORT JOBS DATABASE PREFIX.
 */

const path = require('node:path');
const { Queue, Worker } = require(path.join(__dirname, '../tests/compat/node_modules/bullmq'));

const [port, jobs, db] = process.argv.slice(2, 5).map(Number);
const prefix = process.argv[5];
const connection = { host: '127.0.0.1', port, db, maxRetriesPerRequest: null };
const names = ['mail', 'email', 'order']; // one queue per shard
const options = { removeOnComplete: true };

async function run() {
  let left = Math.floor(jobs / names.length) * names.length;
  const queues = names.map((name) => new Queue(name, { connection, prefix }));
  for (const queue of queues) {
    const batch = Array.from({ length: jobs / names.length }, (_, n) => ({ name: 'job', data: { n }, opts: options }));
    while (batch.length) await queue.addBulk(batch.splice(0, 100));
  }
  const work = async ({ data }) => data.n;
  const workers = names.map((name) => new Worker(name, work, { connection, prefix, concurrency: 10 }));
  await new Promise((resolve) => {
    for (const worker of workers) worker.on('completed', () => --left || resolve());
  });
  await Promise.all([...workers, ...queues].map((one) => one.close()));
  console.log(JSON.stringify({ jobs }));
}

run().catch((error) => {
  console.error(error.message);
  process.exit(1);
});
