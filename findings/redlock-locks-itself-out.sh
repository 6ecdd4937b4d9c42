#!/usr/bin/env bash
# After one lost reply, redlock cannot acquire a free lock.
#
# Versions: redlock 5.0.0-beta.2, ioredis 5.11.1 and Redis 7.0.15.
# Expected: If the connection breaks after the server has granted the lock, the next attempt succeeds.
# Observed: The key holds the client's own value, but every retry treats it as another owner's. acquire() fails after 10
#           attempts with "unable to achieve a quorum".
# Impact:   A brief network error can skip a scheduled job, and the error suggests contention that does not exist.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund ioredis@5.11.1 redlock@5.0.0-beta.2 >/dev/null
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >test.js <<'JS'
const net = require('net');
const Redis = require('ioredis');
const { default: Redlock } = require('redlock');

// Forwards everything, but drops the connection instead of delivering the reply to the first script.
let lose = true;
const relay = net.createServer((client) => {
    const server = net.connect('s');
    let losing = false;
    client.on('data', (bytes) => {
        // Match EVAL. The EVALSHA before it fails, because the script is not cached yet.
        if (lose && /eval\r/i.test(bytes)) [lose, losing] = [false, true];
        server.write(bytes);
    });
    server.on('data', (bytes) => (losing ? client.destroy() : client.write(bytes)));
    client.on('error', () => {}).on('close', () => server.destroy());
    server.on('error', () => {}).on('close', () => client.destroy());
});
relay.listen('relay', async () => {
    const redis = new Redis(`${__dirname}/relay`).on('error', () => {});
    const redlock = new Redlock([redis], { retryCount: 10 }).on('error', () => {});
    await redis.ping();
    const take = () => redlock.acquire(['nightly'], 60000).then((lock) => lock.release()).then(() => 'taken', (e) => e.message);
    console.log('answer lost:', await take());
    console.log('next time:', await take());
    process.exit();
});
JS
node test.js | tee seen
[ "$(cat seen)" = 'answer lost: The operation was unable to achieve a quorum during its retry window.
next time: taken' ]
