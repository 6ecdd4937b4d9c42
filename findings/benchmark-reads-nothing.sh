#!/usr/bin/env bash
# redis-benchmark -t get measures reads of a missing key.
#
# Versions: redis-benchmark 7.0.15.
# Expected: `-t get -d 10000` reads 10,000-byte values.
# Observed: It reads a key that was never written. 1,000 requests produce 0 hits and 1,000 misses, and the report does
#           not mention it. With `-t set,get`, the value exists.
# Impact:   In GET comparisons, -d has no effect and a slow network looks fast.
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

hits() { r info stats | tr -d '\r' | sed -n 's/^keyspace_\(hits\|misses\):/\1 /p' | tr '\n' ' '; }
redis-benchmark -s s -q -n 1000 -t get -d 10000 | tr '\r' '\n' | tail -n 2
alone=$(hits)
r config resetstat >/dev/null
redis-benchmark -s s -q -n 1000 -t set,get -d 10000 >/dev/null
after_set=$(hits)
echo "-t get: $alone; -t set,get: $after_set"
[ "$alone" = 'hits 0 misses 1000 ' ] && [ "$after_set" = 'hits 1000 misses 0 ' ]
