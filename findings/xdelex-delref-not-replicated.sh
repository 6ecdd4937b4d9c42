#!/usr/bin/env bash
# A replica keeps the pending entry that XDELEX DELREF removes, if its message was already deleted.
#
# Versions: Redis 8.8.0.
# Expected: Once a replica has a later write, XPENDING reports the same count there as on the primary.
# Observed: The primary has 0 pending entries, and the replica still has 1.
# Impact:   A failover brings the entry back, and a tool that reads the replication stream never sees its removal.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null

cli() { redis/bin/redis-cli -s "$1.sock" "${@:2}" 2>&1; }
until_prints() { until "${@:2}" | grep -qx -- "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
redis/bin/redis-server --bind 127.0.0.1 --port "$port" --unixsocket primary.sock --save '' --repl-diskless-sync-delay 0 >primary.log &
redis/bin/redis-server --port 0 --unixsocket replica.sock --save '' --replicaof 127.0.0.1 "$port" >replica.log &
until_prints PONG cli primary PING
pending() { cli "$1" XPENDING jobs workers | head -1; }
{
    cli primary XADD jobs 1-0 task send
    cli primary XGROUP CREATE jobs workers 0
    cli primary XREADGROUP GROUP workers first STREAMS jobs '>'
    cli primary XDEL jobs 1-0
    until_prints 1 pending replica
    cli primary XDELEX jobs DELREF IDS 1 1-0
    cli primary SET later yes
} >/dev/null
until_prints yes cli replica GET later

seen="pending entries on the primary: $(pending primary), on the replica: $(pending replica)"
echo "$seen"
[ "$seen" = "pending entries on the primary: 0, on the replica: 1" ]
