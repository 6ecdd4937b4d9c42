#!/usr/bin/env bash
# A replica keeps the old vector when VADD replaces that of an existing element.
#
# Versions: Redis 8.8.0.
# Expected: Once a replica has a later write, VEMB returns the same vector there as on the primary.
# Observed: The primary returns "0 1", and the replica still returns "1 0".
# Impact:   A failover undoes the update, and a tool that reads the replication stream never sees it.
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
cli primary VADD points VALUES 2 1 0 point NOQUANT >/dev/null
until_prints 1 cli replica VCARD points
cli primary VADD points VALUES 2 0 1 point NOQUANT >/dev/null
cli primary SET later yes >/dev/null
until_prints yes cli replica GET later

seen="primary: $(cli primary VEMB points point | xargs), replica: $(cli replica VEMB points point | xargs)"
echo "$seen"
[ "$seen" = "primary: 0 1, replica: 1 0" ]
