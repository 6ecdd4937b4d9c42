#!/usr/bin/env bash
# In cluster mode, Redis deletes the expired hash fields of only about ten slots per second.
#
# Version:  Redis 8.8.0. Valkey 9.1 is not affected.
# Expected: 1,000 hashes whose only field has a TTL of 10 ms are gone after 3 seconds, as on a standalone server.
# Observed: About 970 of them remain on a cluster node. HLEN and EXISTS still count them.
# Impact:   With hashes in all slots, a limiter that checks HLEN sees its expired entries for up to 27 minutes.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
cli() { redis/bin/redis-cli -s "$cluster.sock" "$@" 2>&1; }
await() { until cli "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }

declare -A counted
for cluster in no yes; do
    redis/bin/redis-server --bind 127.0.0.1 --port "$(free_port)" --cluster-port "$(free_port)" --unixsocket $cluster.sock \
        --cluster-enabled $cluster --save '' >$cluster.log &
    await PONG PING
    if [ $cluster = yes ]; then
        cli CLUSTER ADDSLOTSRANGE 0 16383 >/dev/null
        await cluster_state:ok CLUSTER INFO
    fi
    seq -f 'HSETEX requests:%g PX 10 FIELDS 1 first 1' 1000 | cli >/dev/null
    sleep 3
    counted[$cluster]=$(seq -f 'HLEN requests:%g' 1000 | cli | grep -cx 1 || true)
    echo "cluster-enabled $cluster: HLEN still counts ${counted[$cluster]} of 1000 expired fields"
done
[ "${counted[no]}" = 0 ] && [ "${counted[yes]}" -gt 900 ]
