#!/usr/bin/env bash
# rate-limiter-flexible charges for requests that it rejects.
#
# Versions: rate-limiter-flexible 11.6.2, ioredis 5.11.1 and Redis 7.0.15, with a limit of 10 points per minute.
# Expected: After 7 points are consumed and a request for 5 is rejected, 3 points remain.
# Observed: A following request for 1 point is also rejected. The consumed totals are 12 and 13.
# Impact:   If requests have different costs, one oversized request locks the user out for the rest of the period.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund ioredis@5.11.1 rate-limiter-flexible@11.6.2 >/dev/null
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >test.js <<'JS'
const { RateLimiterRedis } = require('rate-limiter-flexible');
const limiter = new RateLimiterRedis({ storeClient: new (require('ioredis'))(`${__dirname}/s`), points: 10, duration: 60 });
(async () => {
    for (const points of [7, 5, 1]) {
        const [verdict, state] = await limiter.consume('ann', points).then((r) => ['granted', r], (r) => ['refused', r]);
        console.log(points, verdict, '- consumed', state.consumedPoints);
    }
    process.exit();
})();
JS
node test.js | tee seen
[ "$(cat seen)" = '7 granted - consumed 7
5 refused - consumed 12
1 refused - consumed 13' ]
