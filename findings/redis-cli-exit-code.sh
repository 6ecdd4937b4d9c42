#!/usr/bin/env bash
# redis-cli -e ignores errors from commands on standard input.
#
# Versions: redis-cli 7.0.15.
# Expected: With -e, any failed command produces a nonzero exit status.
# Observed: The status is 1 for a command passed as arguments. It is 0 for the same command on standard input, in any
#           position.
# Impact:   A deployment script that pipes a file to `redis-cli -e` reports success after a partial failure. Check the
#           output, or pass each command as arguments.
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

r set name ann >/dev/null
code() { "$@" >/dev/null 2>&1 && echo 0 || echo $?; }
line=$(code r -e incr name)
alone=$(echo 'incr name' | code r -e)
first=$(printf 'incr name\nping\n' | code r -e)
last=$(printf 'ping\nincr name\n' | code r -e)
echo "command line $line; standard input: alone $alone, first $first, last $last"
[ "$line $alone $first $last" = '1 0 0 0' ]
