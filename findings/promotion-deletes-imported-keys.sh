#!/usr/bin/env bash
# A promoted Redis replica deletes keys that MIGRATE has imported, if their slot once left its shard atomically.
#
# Versions: Redis 8.8.0, with two primaries. The first has a replica.
# Expected: A replica that is promoted during a key-by-key import keeps the keys that have arrived.
# Observed: It keeps them, unless its primary's last atomic migration exported their slot. It then deletes them and logs
#           "Detected keys in slots that do not belong to this node". The source has already deleted its copies.
# Impact:   Moving a slot back with MIGRATE after CLUSTER MIGRATION loses keys at a failover of the target.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null

port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..5}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 6)); done
at() { redis/bin/redis-cli -p $((port + $1)) "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }

for i in 0 1 2; do
    redis/bin/redis-server --bind 127.0.0.1 --port $((port + i)) --cluster-port $((port + i + 3)) --save '' \
        --cluster-enabled yes --cluster-config-file $i.conf --dbfilename $i.rdb --repl-diskless-sync-delay 0 >$i.log &
    until_says PONG $i PING
    at $i CLUSTER MEET 127.0.0.1 $port $((port + 3)) >/dev/null
done
first=$(at 0 CLUSTER MYID) second=$(at 1 CLUSTER MYID)
at 0 CLUSTER ADDSLOTSRANGE 0 5000 >/dev/null
at 1 CLUSTER ADDSLOTSRANGE 5001 16383 >/dev/null
until_says OK 2 CLUSTER REPLICATE "$first"
until_says master_link_status:up 2 INFO replication
for i in 0 1 2; do until_says cluster_state:ok $i CLUSTER INFO; done

# The key b is in slot 3300, which starts on the first shard. The key a is in slot 15495, on the second.
at 1 CLUSTER MIGRATION IMPORT 3300 3300 >/dev/null
until_says completed 0 CLUSTER MIGRATION STATUS ALL
until_says "$second.* 3300 " 2 CLUSTER NODES
for key in a b; do
    slot=$(at 0 CLUSTER KEYSLOT $key)
    at 1 SET $key 1 >/dev/null
    at 0 CLUSTER SETSLOT "$slot" IMPORTING "$second" >/dev/null
    at 1 CLUSTER SETSLOT "$slot" MIGRATING "$first" >/dev/null
    at 1 MIGRATE 127.0.0.1 $port $key 0 5000 >/dev/null
done
until_says keys=2 2 INFO keyspace
at 0 SHUTDOWN NOSAVE >/dev/null
at 2 CLUSTER FAILOVER TAKEOVER >/dev/null
sleep 1
for slot in 15495 3300; do at 2 CLUSTER SETSLOT $slot IMPORTING "$second" >/dev/null; done
result="$(at 2 CLUSTER COUNTKEYSINSLOT 15495) $(at 2 CLUSTER COUNTKEYSINSLOT 3300)"
echo "keys after the promotion, in a slot that had never moved and in one that had: $result"
[ "$result" = '1 0' ] && grep -q 'Detected keys in slots that do not belong' 2.log
