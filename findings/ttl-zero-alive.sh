#!/usr/bin/env bash
# TTL returns 0 for a key that still exists.
#
# Versions: Redis 7.0.15.
# Expected: TTL consistently rounds up or down.
# Observed: It rounds to the nearest second. It returns 0 with 400 ms left, and 2 with 1.7 seconds left.
# Impact:   `if ttl > 0` treats a held lock as free, and a renewal scheduled from TTL can be half a second late. Use
#           PTTL.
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

# Use a single script, so that a slow host barely affects the timing.
seen=$(r eval "
    redis.call('SET', KEYS[1], 'held', 'PX', 400)
    local first = redis.call('TTL', KEYS[1]) .. ' ' .. redis.call('GET', KEYS[1])
    redis.call('PEXPIRE', KEYS[1], 1700)
    local second = redis.call('TTL', KEYS[1])
    return first .. ' ' .. second .. ' ' .. tostring(redis.call('PTTL', KEYS[1]) < 2000)" 1 lock)
echo "400 ms left: TTL and value; 1700 ms left: TTL, and whether PTTL is less: $seen"
[ "$seen" = '0 held 2 true' ]
