'use strict';
/* GroupMQ for test_learned_libraries.py, with 50 groups under the given namespace. */

const fs = require('node:fs');
const Redis = require('ioredis');

const [action, port, count, namespace] = process.argv.slice(2);

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const { Queue, Worker } = await import('groupmq');
  const queue = new Queue({ redis: new Redis({ host: '127.0.0.1', port: Number(port) }), namespace });
  if (action === 'enqueue') {
    for (let n = 0; n < count; n++) await queue.add({ groupId: `user:${n % 50}`, data: { n } });
    process.exit(0);
  }
  const handler = async (job) => fs.writeSync(1, `${job.data.n}\n`);
  await new Worker({ queue, handler, concurrency: 4, onError: fail }).run();
}

main().catch(fail);
