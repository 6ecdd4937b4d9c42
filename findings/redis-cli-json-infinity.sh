#!/usr/bin/env bash
# redis-cli --json prints invalid JSON for an infinite score.
#
# Versions: redis-cli 7.0.15.
# Expected: The score +inf is printed as a string or as null.
# Observed: The output is [["pinned",inf]].
# Impact:   One such member makes the entire reply unreadable for strict JSON parsers.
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

r zadd ranking +inf pinned 1.5 ann >/dev/null
seen=$(r --json zrange ranking 0 -1 withscores)
echo "$seen"
[ "$seen" = '[["ann",1.5],["pinned",inf]]' ]
