#!/usr/bin/env bash
# A script that updates one JSON field corrupts other fields.
#
# Versions: Redis 7.0.15 and its bundled cjson.
# Expected: Decoding and encoding a document preserves the fields that the script does not change.
# Observed: After setting n in {"id":12345678901234567,"tags":[],"n":1}, id is 1.2345678901235e+16 and tags is {}.
#           Numbers keep 14 digits, and an empty array becomes an object.
# Impact:   64-bit IDs are permanently changed, and strict readers reject the object. Store such IDs as strings.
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

r set doc '{"id":12345678901234567,"tags":[],"n":1}' >/dev/null
r eval "local doc = cjson.decode(redis.call('GET', KEYS[1])) doc.n = 2
    return redis.call('SET', KEYS[1], cjson.encode(doc))" 1 doc >/dev/null
seen=$(r get doc)
echo "$seen"
[[ $seen == *'"id":1.2345678901235e+16'* && $seen == *'"tags":{}'* && $seen == *'"n":2'* ]]
