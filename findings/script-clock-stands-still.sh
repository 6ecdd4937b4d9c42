#!/usr/bin/env bash
# Inside a script, GET still returns a key whose PTTL is 0.
#
# Versions: Redis 7.0.15. In Valkey 8.0.1, TIME is also frozen during a script.
# Expected: Either the key expires during the script, or the script sees no time pass.
# Observed: Expiration uses the script's start time, but TIME and PTTL keep advancing. For a key with a 20 ms TTL, PTTL
#           returns 0 after 50 ms while GET returns the value. The key expires when the script ends.
# Impact:   In a lock or rate limiter script, two commands can disagree about whether a key has expired.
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

seen=$(r eval "
    local function ms() local t = redis.call('TIME') return t[1] * 1000 + math.floor(t[2] / 1000) end
    redis.call('SET', KEYS[1], 'here', 'PX', 20)
    local start, rounds = ms(), 0
    while ms() - start < 50 and rounds < 1e7 do rounds = rounds + 1 end
    local passed = ms() - start >= 50
    return tostring(passed) .. ' ' .. redis.call('PTTL', KEYS[1]) .. ' ' .. redis.call('GET', KEYS[1])" 1 key)
after=$(r exists key)
echo "50 ms passed by TIME, PTTL, value: $seen; exists after the script: $after"
[ "$seen" = 'true 0 here' ] && [ "$after" = 0 ]
