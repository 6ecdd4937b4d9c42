'use strict';
/* BullMQ for test_queue_backlog.py. With two queue names after the job count, the jobs form flows across both queues. */

const fs = require('node:fs');
const { FlowProducer, Queue, Worker } = require('bullmq');

const [action, port, count, ...names] = process.argv.slice(2);
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null };
const range = (length, first = 0) => Array.from({ length }, (_, i) => first + i);
const CHILDREN = 4;

function fail(error) {
  console.error(error);
  process.exit(1);
}

/* Every tenth job is delayed, has a priority, or fails on its first attempt. */
async function addJobs(name) {
  const queue = new Queue(name, { connection });
  const options = { 1: { delay: 50 }, 2: { priority: 3 }, 3: { attempts: 2 } };
  const jobs = range(count).map((n) => ({ name: 'job', data: { n }, opts: { removeOnComplete: n % 2 === 0, ...options[n % 10] } }));
  while (jobs.length) await queue.addBulk(jobs.splice(0, 100));
}

async function addFlows(parentQueue, childQueue) {
  const producer = new FlowProducer({ connection });
  for (let n = 0; n < count; n += CHILDREN + 1) {
    const children = range(CHILDREN, n + 1).map((child) => ({ name: 'child', queueName: childQueue, data: { n: child } }));
    await producer.add({ name: 'parent', queueName: parentQueue, data: { n }, children });
  }
}

async function perform(job) {
  if (job.opts.attempts === 2 && job.attemptsMade === 0) throw new Error('first attempt');
  if (job.name === 'parent') {
    const results = Object.values(await job.getChildrenValues()).sort((a, b) => a - b);
    if (results.join() !== range(CHILDREN, job.data.n + 1).join()) fail(`parent ${job.data.n} got the results ${results}`);
  }
  fs.writeSync(1, `${job.data.n}\n`);
  return job.data.n;
}

if (action === 'enqueue') {
  (names.length === 1 ? addJobs(...names) : addFlows(...names)).then(() => process.exit(0), fail);
} else {
  for (const name of names) new Worker(name, perform, { connection, concurrency: 4, lockDuration: 600000 }).on('error', fail);
}
