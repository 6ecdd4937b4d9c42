#!/usr/bin/env bash
# In Redis 7.4, WAIT does not cover a write that the connection has only read.
#
# Versions: Redis 7.4.7 and Valkey 8.0.
# Expected: As in Redis 7.0.15, GET followed by WAIT confirms that a replica has the value that was read. The
#           documentation promises this only for the connection's own writes.
# Observed: WAIT returns 1 immediately, although the only replica is stopped. After a write on the same connection, it
#           returns 0.
# Impact:   Sending WAIT to the target of a MIGRATE does not confirm that the keys were replicated.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/env" -c conda-forge redis-server=7.4.7 >/dev/null
export PATH="$dir/env/bin:$PATH"

port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 1)); done
redis-server --port $port --save '' --repl-diskless-sync-delay 0 >primary.log &
redis-server --port 0 --unixsocket replica.sock --save '' --replicaof 127.0.0.1 $port >replica.log &
replica=$!
wait_after() { printf '%s\nWAIT 1 300\n' "$1" | redis-cli -p $port 2>/dev/null | tail -n 1; }
until [ "$(wait_after 'SET k 1')" = 1 ]; do
    [ $SECONDS -lt 300 ] || exit 1
    sleep 0.1
done

kill -STOP $replica
redis-cli -p $port SET k 2 >/dev/null
reader=$(wait_after 'GET k')
writer=$(wait_after 'SET other 1')
printf 'replicas after reading it: %s\nafter a write of its own: %s\n' "$reader" "$writer"
[ "$reader" = 1 ] && [ "$writer" = 0 ]
