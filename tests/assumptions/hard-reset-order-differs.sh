#!/usr/bin/env bash
# CLUSTER RESET HARD changes a replica's role and its node ID in a different order on Redis and on Valkey.
#
# Versions: Redis 8.8.0 and Valkey 9.1.0 in cluster mode.
# Expected: Both servers stop replicating under the node's former ID, as Redis 7.0 does.
# Observed: Redis logs the end of replication before "Node hard reset", and Valkey logs it afterward.
# Impact:   The event for the new role is part of that step. A module that stores the node's ID on each such event, and compares it
#           later, notices the reset only on Redis.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((10000 + RANDOM % 20000))
free_port() { while port=$((port + 1)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done; }
at() { redis/bin/redis-cli -s "$1.sock" "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }

# check PRODUCT FIRST: resets a replica, and requires that this one of its two steps comes first in the log.
check() {
    local primary=$1-primary replica=$1-replica node first
    for node in "$primary" "$replica"; do
        free_port && bus=$port && free_port
        "$1/bin/$1-server" --bind 127.0.0.1 --port $port --cluster-port "$bus" --unixsocket "$node.sock" --save '' \
            --dbfilename "$node.rdb" --cluster-enabled yes --cluster-config-file "$node.conf" \
            --repl-diskless-sync-delay 0 >"$node.log" &
        until_says PONG "$node" PING
    done
    until_says OK "$primary" CLUSTER ADDSLOTSRANGE 0 16383
    until_says OK "$primary" CLUSTER MEET 127.0.0.1 $port "$bus"
    until_says OK "$replica" CLUSTER REPLICATE "$(at "$primary" CLUSTER MYID)"
    until_says master_link_status:up "$replica" INFO replication
    until_says OK "$replica" CLUSTER RESET HARD
    first=$(grep -om1 'Node hard reset\|Setting secondary replication ID' "$replica.log")
    echo "$1 first logs: $first"
    [ "$first" = "$2" ]
}
check redis 'Setting secondary replication ID'
check valkey 'Node hard reset'
