#!/usr/bin/env bash
# COUNT 0 returns nothing from XRANGE, but everything from XREAD and XREADGROUP.
#
# Versions: Redis 7.0.15.
# Expected: COUNT 0 means the same thing in all stream commands.
# Observed: With 500 entries in the stream, XRANGE returns none and XREAD returns 500. XREADGROUP delivers all 500 to
#           one consumer and marks them as pending.
# Impact:   A worker that sets COUNT to its free capacity takes the entire backlog when it has none.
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

for i in {1..500}; do echo "xadd jobs $i-1 n $i"; done | r >/dev/null
r xgroup create jobs workers 0 >/dev/null
range=$(r xrange jobs - + count 0 | grep -c '^[0-9]*-1$' || true)
read=$(r xread count 0 streams jobs 0 | grep -c '^[0-9]*-1$')
group=$(r xreadgroup group workers ann count 0 streams jobs '>' | grep -c '^[0-9]*-1$')
pending=$(r xpending jobs workers | head -n 1)
echo "XRANGE $range, XREAD $read, XREADGROUP $group, pending $pending"
[ "$range $read $group $pending" = '0 500 500 500' ]
