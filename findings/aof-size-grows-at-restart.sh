#!/usr/bin/env bash
# aof_current_size grows with a restart, although the append-only file is unchanged.
#
# Versions: Redis 7.0.15 with appendonly yes.
# Expected: INFO reports the same size for the same files.
# Observed: A new server does not count the base file that it creates at startup. After one SET, it reports
#           aof_current_size:50 and aof_base_size:0. After a restart, it reports 139 and 89.
# Impact:   A tool that compares the sizes before and after a crash misses the loss of the last few commands.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"

start() {
    redis-server --port 0 --unixsocket s --save '' --appendonly yes --appendfsync always >log &
    timeout 60 bash -c 'until redis-cli -s s ping | grep PONG; do sleep 0.1; done' >/dev/null 2>&1
}
sizes() { redis-cli -s s info persistence | tr -d '\r' | sed -nE 's/^aof_(current|base)_size://p' | xargs; }
start
redis-cli -s s set a 1 >/dev/null
before=$(sizes) files=$(cat appendonlydir/* | cksum)
redis-cli -s s shutdown && wait
start
echo "current and base size: $before; after a restart: $(sizes)"
[ "$before, $(sizes)" = '50 0, 139 89' ]
[ "$files" = "$(cat appendonlydir/* | cksum)" ]
