#!/usr/bin/env bash
# A primary that is flushed and demoted in one script stays empty but reports that it is in sync.
#
# Versions: Redis 7.4.7 in cluster mode.
# Expected: The new replica copies its primary's data.
# Observed: A script's effects are replicated when it ends. By then the node is a replica, so FLUSHALL does not advance
#           its offset, and the new primary accepts a partial resynchronization. The replica reports
#           master_link_status:up with 0 keys, while the primary has 1.
# Impact:   Promoting that replica loses the shard's data.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/env" -c conda-forge redis-server=7.4.7 >/dev/null
export PATH="$dir/env/bin:$PATH"

port=$((10000 + RANDOM % 20000))
free_port() { while port=$((port + 1)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done; }
at() { redis-cli -s "$1.sock" "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }
for node in old new; do
    free_port && bus=$port && free_port
    redis-server --bind 127.0.0.1 --port $port --cluster-port $bus --unixsocket $node.sock --save '' --dbfilename $node.rdb \
        --cluster-enabled yes --cluster-config-file $node.conf --repl-diskless-sync-delay 0 --repl-ping-replica-period 3600 >$node.log &
    until_says PONG $node PING
done
until_says OK old CLUSTER ADDSLOTSRANGE 0 16383
until_says OK old CLUSTER MEET 127.0.0.1 $port $bus
until_says OK new CLUSTER REPLICATE "$(at old CLUSTER MYID)"
until_says OK old SET key value
until_says '^1' new DBSIZE

# Remove the old primary's slots, so that it does not follow the new primary automatically.
until_says OK old CLUSTER DELSLOTSRANGE 0 16383
until_says OK new CLUSTER FAILOVER TAKEOVER
until_says 'master.* 0-16383' old CLUSTER NODES
at old EVAL "redis.call('FLUSHALL') return redis.call('CLUSTER', 'REPLICATE', ARGV[1])" 0 "$(at new CLUSTER MYID)"
until_says master_link_status:up old INFO replication
seen="$(at new DBSIZE) $(at old DBSIZE)"
echo "keys at the primary and at its replica: $seen"
[ "$seen" = "1 0" ]
