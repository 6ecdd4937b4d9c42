'use strict';
/*
 * The BullMQ workloads of learning.py. Arguments: PORT ACTION AMOUNT QUEUE...
 *
 *   work   Adds and processes jobs for AMOUNT seconds, and prints the jobs completed in each. Every job must run once.
 *   drain  Adds AMOUNT jobs to the first queue and calls drain(). Prints its duration, and the longest time that a job
 *          for the second queue took to add meanwhile, in milliseconds.
 */

const path = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require(path.join(__dirname, '../tests/compat/node_modules/bullmq'));

const [port, action, amount, ...names] = process.argv.slice(2);
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null };
const queues = names.map((name) => new Queue(name, { connection }).on('error', fail));
const IN_FLIGHT = 20;

function fail(error) {
  console.error(error.message);
  process.exit(1);
}

async function work() {
  const pending = new Set();
  let [added, completed, adding] = [0, 0, true];
  const add = (queue) => pending.add(added) && queue.add('job', added++, { removeOnComplete: true }).catch(fail);
  for (const queue of queues) {
    const perform = async ({ data }) => pending.delete(data) || fail(new Error(`job ${data} ran twice`));
    const worker = new Worker(queue.name, perform, { connection, concurrency: 10 }).on('error', fail);
    worker.on('completed', () => ++completed && adding && add(queue));
    for (let i = 0; i < IN_FLIGHT; i++) add(queue);
  }
  for (let second = 0; second < amount; second++) {
    const before = completed;
    await sleep(1000);
    console.log(completed - before);
  }
  adding = false;
  while (completed < added) await sleep(10);
}

async function drain() {
  for (let left = amount; left > 0; left -= 100) await queues[0].addBulk(Array(100).fill({ name: 'job', data: 0 }));
  const began = Date.now();
  let [duration, longest] = [null, 0];
  queues[0].drain().then(() => (duration = Date.now() - began), fail);
  while (duration === null) {
    const sent = Date.now();
    await queues[1].add('job', 0);
    longest = Math.max(longest, Date.now() - sent);
  }
  if (await queues[0].count()) throw new Error('drain() left jobs behind');
  console.log(duration, longest);
}

({ work, drain })[action]().then(() => process.exit(0), fail);
