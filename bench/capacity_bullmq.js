'use strict';
/*
 * The BullMQ workload of capacity_workloads.py. Keeps JOBS jobs in flight, and adds them to the queues in turn, so the
 * slowest queue sets the pace. Arguments: PROGRESS_FILE HOST:PORT,... QUEUES JOBS. See load/progress.h for the file.
 */

const fs = require('node:fs');
const path = require('node:path');
const { Queue, Worker } = require(path.join(__dirname, '../tests/compat/node_modules/bullmq'));

const progress = fs.openSync(process.argv[2], 'r+');
const addresses = process.argv[3].split(',');
const [queueCount, jobs] = process.argv.slice(4).map(Number);
const data = { text: 'x'.repeat(64) };
let added = 0;
let completed = 0;
let stopping = false;

function fail(error) {
  console.error(error.message);
  process.exit(1);
}

const queues = Array.from({ length: queueCount }, (_, number) => {
  const name = `queue${number}`;
  const [host, port] = addresses[number % addresses.length].split(':');
  const connection = { host, port: Number(port) };
  const worker = new Worker(name, async () => {}, { connection, concurrency: 10 });
  worker.on('error', fail);
  worker.on('completed', () => {
    completed++;
    if (!stopping) addJob();
  });
  return new Queue(name, { connection });
});

function addJob() {
  queues[added++ % queueCount].add('job', data, { removeOnComplete: true }).catch(fail);
}

function exchangeProgress() {
  const field = BigUint64Array.of(BigInt(completed));
  fs.writeSync(progress, field, 0, field.byteLength, 0);
  fs.readSync(progress, field, 0, field.byteLength, field.byteLength);
  stopping = field[0] !== 0n;
  if (stopping && completed >= added) {
    console.log(JSON.stringify({ requests: completed, errors: 0 }));
    process.exit(0);
  }
}

while (added < jobs) addJob();
setInterval(exchangeProgress, 20);
