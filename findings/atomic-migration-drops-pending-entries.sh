#!/usr/bin/env bash
# Atomic slot migration drops the pending entries of stream messages that were trimmed or deleted.
#
# Versions: Redis 8.8.0 and Valkey 9.1.0 in cluster mode.
# Expected: A consumer group has the same pending entries after its slot has moved, as it does after MIGRATE.
# Observed: After CLUSTER MIGRATION IMPORT or CLUSTER MIGRATESLOTS, only the entries whose messages still exist are pending.
#           Redis keeps all of them for a short stream, such as one of 40 messages.
# Impact:   XPENDING and XAUTOCLAIM no longer report these messages, so consumers cannot tell that they were never processed.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((10000 + RANDOM % 20000))
free_port() { while port=$((port + 1)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done; }
at() { redis/bin/redis-cli -s "$1.sock" "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }

# check PRODUCT: delivers 100 of 1,100 messages, trims 50 and deletes 10 of those, and then migrates the stream's slot.
check() {
    local source=$1-source target=$1-target node slot id before after
    for node in "$source" "$target"; do
        free_port && bus=$port && free_port
        "$1/bin/$1-server" --bind 127.0.0.1 --port $port --cluster-port "$bus" --unixsocket "$node.sock" --save '' \
            --dbfilename "$node.rdb" --cluster-enabled yes --cluster-config-file "$node.conf" \
            --repl-diskless-sync-delay 0 >"$node.log" &
        until_says PONG "$node" PING
    done
    until_says OK "$source" CLUSTER ADDSLOTSRANGE 0 16383
    until_says OK "$source" CLUSTER MEET 127.0.0.1 $port "$bus"
    for node in "$source" "$target"; do until_says cluster_state:ok "$node" CLUSTER INFO; done
    seq -f 'XADD jobs %g-1 job data' 1100 | at "$source" >/dev/null
    until_says OK "$source" XGROUP CREATE jobs workers 0
    at "$source" XREADGROUP GROUP workers first COUNT 100 STREAMS jobs '>' >/dev/null
    at "$source" XTRIM jobs MAXLEN 1050 >/dev/null
    seq -f 'XDEL jobs %g-1' 71 80 | at "$source" >/dev/null
    before=$(at "$source" XPENDING jobs workers | head -1)
    slot=$(at "$source" CLUSTER KEYSLOT jobs) id=$(at "$target" CLUSTER MYID)
    if [ "$1" = redis ]; then
        until_says '^[0-9a-f]\{40\}$' "$target" CLUSTER MIGRATION IMPORT "$slot" "$slot"
    else
        until_says OK "$source" CLUSTER MIGRATESLOTS SLOTSRANGE "$slot" "$slot" NODE "$id"
    fi
    until_says '^1040$' "$target" XLEN jobs
    after=$(at "$target" XPENDING jobs workers | head -1)
    echo "$1: $before pending entries before the migration, and $after after it"
    [ "$before $after" = '100 40' ]
}
check redis
check valkey
