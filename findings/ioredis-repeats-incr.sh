#!/usr/bin/env bash
# ioredis runs INCR twice when the connection breaks before the reply.
#
# Versions: ioredis 5.11.1, node-redis 5.12.5 and Redis 7.0.15.
# Expected: The client reports an error, because the outcome is unknown.
# Observed: ioredis reconnects, resends INCR and returns 2. node-redis fails with "Socket closed unexpectedly", and the
#           counter is 1. The cause is autoResendUnfulfilledCommands, which is on by default and documented for blocking
#           commands.
# Impact:   Commands that must run once, such as payments or enqueuing a job, can run twice. Transactions are resent
#           too.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund ioredis@5.11.1 redis@5.12.5 >/dev/null
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >test.js <<'JS'
const net = require('net');
const Redis = require('ioredis');
const { createClient } = require('redis');

// Forwards everything, but drops the connection instead of delivering the reply to the first INCR.
let lose = true;
const relay = net.createServer((client) => {
    const server = net.connect('s');
    let losing = false;
    client.on('data', (bytes) => {
        if (lose && /incr/i.test(bytes)) [lose, losing] = [false, true];
        server.write(bytes);
    });
    server.on('data', (bytes) => (losing ? client.destroy() : client.write(bytes)));
    client.on('error', () => {}).on('close', () => server.destroy());
    server.on('error', () => {}).on('close', () => client.destroy());
});
relay.listen('relay', async () => {
    const truth = new Redis(`${__dirname}/s`);
    const answer = (promise) => promise.then(String, (error) => error.message);

    const ioredis = new Redis(`${__dirname}/relay`).on('error', () => {});
    await ioredis.ping();
    console.log('ioredis:', await answer(ioredis.incr('a')), '- counter', await truth.get('a'));

    lose = true;
    const nodeRedis = createClient({ socket: { path: 'relay' } }).on('error', () => {});
    await nodeRedis.connect();
    console.log('node-redis:', await answer(nodeRedis.incr('b')), '- counter', await truth.get('b'));
    process.exit();
});
JS
node test.js | tee seen
[ "$(cat seen)" = 'ioredis: 2 - counter 2
node-redis: Socket closed unexpectedly - counter 1' ]
