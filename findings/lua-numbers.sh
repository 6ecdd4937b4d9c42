#!/usr/bin/env bash
# Numbers change when they pass through a Lua script.
#
# Versions: Redis 7.0.15. Valkey 8.0.1 stores 0.1 unchanged and accepts 1e17.
# Expected: `return redis.call('INCR', key)` returns the counter, and the number 0.1 is stored as 0.1.
# Observed: The counter is 12345678901234569, but the script returns 12345678901234568. SET stores 0.1 as
#           0.10000000000000001. INCRBY accepts 1e16, but rejects 1e17 with "value is not an integer".
# Impact:   A script that generates IDs can return duplicates. Pass numbers as strings, and read large counters with
#           GET.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

r set id 12345678901234567 >/dev/null
first=$(r eval "return redis.call('INCR', KEYS[1])" 1 id)
second=$(r eval "return redis.call('INCR', KEYS[1])" 1 id)
stored=$(r eval "redis.call('SET', KEYS[1], 0.1) return redis.call('GET', KEYS[1])" 1 price)
small=$(r eval "return redis.call('INCRBY', KEYS[1], 1e16)" 1 a)
large=$(r eval "return redis.call('INCRBY', KEYS[1], 1e17)" 1 b 2>&1 || true)
printf '%s\n' "ids given out: $first $second; counter: $(r get id)" "0.1 stored as $stored" "1e16: $small" "1e17: $large"
[ "$first $second $(r get id)" = '12345678901234568 12345678901234568 12345678901234569' ]
[ "$stored" = 0.10000000000000001 ] && [ "$small" = 10000000000000000 ] && [[ $large == *'not an integer'* ]]
