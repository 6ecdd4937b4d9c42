#!/usr/bin/env bash
# 0.1 + 0.2 is 0.3 in a string or hash, but 0.30000000000000004 in a sorted set.
#
# Versions: Redis 7.0.15 on x86-64.
# Expected: INCRBYFLOAT, HINCRBYFLOAT and ZINCRBY compute the same sum.
# Observed: The results are 0.3, 0.3 and 0.30000000000000004. The first two commands use 80-bit floats, and ZINCRBY uses
#           64-bit floats.
# Impact:   A balance in a hash does not compare equal to the same balance in a leaderboard.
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

r set balance 0.1 >/dev/null
r hset account balance 0.1 >/dev/null
r zadd ranking 0.1 ann >/dev/null
seen="$(r incrbyfloat balance 0.2) $(r hincrbyfloat account balance 0.2) $(r zincrby ranking 0.2 ann)"
echo "$seen"
[ "$(uname -m)" != x86_64 ] || [ "$seen" = '0.3 0.3 0.30000000000000004' ]
