// ioredis and node-redis over TLS, for test_tls.py: node tls_clients.js PORT CLUSTER_PORT CA CERT KEY
const assert = require('assert');
const fs = require('fs');
const Redis = require('../../compat/node_modules/ioredis');
const { createClient } = require('../../compat/node_modules/redis5');

const host = '127.0.0.1';
const [port, clusterPort] = process.argv.slice(2, 4).map(Number);
const [ca, cert, key] = process.argv.slice(4).map((path) => fs.readFileSync(path));
const tls = { ca, cert, key };

async function main() {
  const clients = [
    new Redis({ host, port, tls }),
    new Redis.Cluster([{ host, port: clusterPort }], { redisOptions: { tls } }),
    await createClient({ socket: { host, port, tls: true, ...tls } }).connect(),
  ];
  for (const [nth, client] of clients.entries()) {
    const values = Array.from({ length: 200 }, (_, i) => String(nth).repeat(i * i));
    await Promise.all(values.map((value, i) => client.set(`node:${i}`, value)));
    assert.deepStrictEqual(await Promise.all(values.map((_, i) => client.get(`node:${i}`))), values);
    await client.quit();
  }
  console.log('done');
}

main();
