#!/usr/bin/env bash
# redis-semaphore admits an extra client whose clock is ahead.
#
# Versions: redis-semaphore 5.8.0, ioredis 5.11.1 and Redis 7.0.15.
# Expected: The server's clock decides when a holder has expired.
# Observed: Each client sends its own time and evicts the holders that look expired to it. A second client enters a
#           semaphore with a limit of 1 when its clock is ahead by more than the lock timeout (10 seconds by default, 20
#           here). The library's Mutex is not affected.
# Impact:   Clock skew or a suspended virtual machine breaks the limit. The first holder finds out only when it next
#           renews.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund ioredis@5.11.1 redis-semaphore@5.8.0 >/dev/null
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >test.js <<'JS'
const { Semaphore } = require('redis-semaphore');
const redis = new (require('ioredis'))(`${__dirname}/s`);
const semaphore = () => new Semaphore(redis, 'printer', 1, { lockTimeout: 20000, acquireTimeout: 500 });
const enter = () => semaphore().acquire().then(() => 'inside', () => 'refused');
(async () => {
    console.log('first:', await enter());
    console.log('second:', await enter());
    const now = Date.now;
    Date.now = () => now() + 21000;
    console.log('second, clock 21 s ahead:', await enter());
    process.exit();
})();
JS
node test.js | tee seen
[ "$(cat seen)" = 'first: inside
second: refused
second, clock 21 s ahead: inside' ]
