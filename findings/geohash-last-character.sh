#!/usr/bin/env bash
# The last of the 11 characters that GEOHASH returns is always 0.
#
# Versions: Redis 7.0.15 and ngeohash 0.6.4.
# Expected: GEOHASH returns the same 11 characters as a geohash library.
# Observed: The server stores enough bits for only 10 characters. Of 40 locations, 2 match in full, by chance. 4 differ
#           in the tenth character too, because the server encodes the center of its own cell.
# Impact:   When you join locations from Redis and another store by geohash, compare at most 9 characters.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund ngeohash@0.6.4 ioredis@5.11.1 >/dev/null
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >test.js <<'JS'
const { encode } = require('ngeohash');
const redis = new (require('ioredis'))(`${__dirname}/s`);
(async () => {
    const same = { 9: 0, 10: 0, 11: 0 };
    const last = new Set();
    for (let i = 0; i < 40; i++) {
        const [lat, lon] = [((i * 37) % 160) - 79.877, ((i * 71) % 350) - 174.544];
        await redis.geoadd('places', lon, lat, i);
        const [hash] = await redis.geohash('places', i);
        last.add(hash[10]);
        for (const n in same) same[n] += hash.slice(0, n) === encode(lat, lon, 11).slice(0, n);
    }
    console.log(`last characters: ${[...last]}; of 40 are equal in 9: ${same[9]}, in 10: ${same[10]}, in 11: ${same[11]}`);
    process.exit();
})();
JS
node test.js | tee seen
grep -q 'last characters: 0; of 40 are equal in 9: 40, in 10: 36, in 11: 2$' seen
