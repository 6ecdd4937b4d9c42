#!/usr/bin/env bash
# PFCOUNT is flagged as read-only but aborts other clients' transactions.
#
# Versions: Redis 7.0.15.
# Expected: A read-only command does not affect a client that watches the key.
# Observed: PFCOUNT caches its result in the key, which counts as a change. The watching client gets nil from EXEC, and
#           client-side caches are invalidated. With GET instead of PFCOUNT, the transaction succeeds.
# Impact:   A dashboard that polls PFCOUNT can starve clients that retry transactions.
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

# Runs WATCH on one connection, a read on another, and then EXEC.
transaction_beside() {
    r pfadd visitors ann bob "$RANDOM" >/dev/null
    {
        printf 'watch visitors\nmulti\nping\n'
        until r client list | grep -q 'multi=1'; do sleep 0.1; done
        r "$@" visitors >/dev/null
        echo exec
    } | r | tail -n 1
}
get=$(transaction_beside get)
pfcount=$(transaction_beside pfcount)
echo "EXEC beside GET: '$get'; beside PFCOUNT: '$pfcount'"
[ "$get" = PONG ] && [ -z "$pfcount" ]
