#!/usr/bin/env bash
# A primary that migrates all of its slots to an empty primary in one job becomes a replica, although that is disabled.
#
# Versions: Redis 8.8.0 in cluster mode, with cluster-allow-replica-migration no.
# Expected: The source stays a primary without slots, which is what that setting is for.
# Observed: After one CLUSTER MIGRATION IMPORT of all its slots, the source replicates the destination. It stays a primary
#           if the same slots move in two jobs.
# Impact:   A tool that empties a shard in order to remove or reuse it finds the shard merged into another one.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/env" -c conda-forge redis-server=8.8.0 >/dev/null
export PATH="$dir/env/bin:$PATH"

port=$((10000 + RANDOM % 20000))
free_port() { while port=$((port + 1)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done; }
at() { redis-cli -s "$1.sock" "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }

# migrate NAME RANGE...: starts two primaries, and moves each range from NAME-source to NAME-target in a job of its own.
migrate() {
    local source=$1-source target=$1-target node range
    for node in "$source" "$target"; do
        free_port && bus=$port && free_port
        redis-server --bind 127.0.0.1 --port $port --cluster-port "$bus" --unixsocket "$node.sock" --save '' \
            --dbfilename "$node.rdb" --cluster-enabled yes --cluster-config-file "$node.conf" \
            --cluster-allow-replica-migration no --repl-diskless-sync-delay 0 >"$node.log" &
        until_says PONG "$node" PING
    done
    until_says OK "$source" CLUSTER ADDSLOTSRANGE 0 16383
    until_says OK "$source" CLUSTER MEET 127.0.0.1 $port "$bus"
    for node in "$source" "$target"; do until_says cluster_state:ok "$node" CLUSTER INFO; done
    for range in "${@:2}"; do
        until_says '^[0-9a-f]\{40\}$' "$target" CLUSTER MIGRATION IMPORT "${range%-*}" "${range#*-}"
        until_says "^$(at "$target" CLUSTER MYID) .* 0-${range#*-}$" "$source" CLUSTER NODES
    done
}
migrate one 0-16383
migrate two 0-9999 10000-16383
one=$(at one-source ROLE | head -1) two=$(at two-source ROLE | head -1)
echo "role of the source after one job: $one; after two jobs: $two"
[ "$one $two" = 'slave master' ]
