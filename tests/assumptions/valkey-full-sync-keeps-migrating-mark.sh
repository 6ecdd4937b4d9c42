#!/usr/bin/env bash
# A Valkey replica keeps a slot marked as migrating if the migration ends during its full sync.
#
# Versions: Valkey 9.1.0.
# Expected: A replica that has caught up has the same open slots as its primary.
# Observed: The replica loads the mark from the snapshot. CLUSTER SETSLOT NODE on the primary does not clear it there.
#           A later CLUSTER SETSLOT STABLE does.
# Impact:   If the slot returns to the shard and the replica is promoted, it redirects requests for missing keys.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..5}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 6)); done
at() { valkey/bin/valkey-cli -s "$1.sock" "${@:2}" 2>&1; } # node 0: the source, 1: the target, 2: the source's replica
until_says() { until at "${@:2}" | grep -q -- "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }
marks() { at "$1" CLUSTER NODES | grep -c -- '->-' || true; }

for i in 0 1 2; do
    valkey/bin/valkey-server --bind 127.0.0.1 --port $((port + i)) --cluster-port $((port + i + 3)) --save '' \
        --unixsocket "$i.sock" --cluster-enabled yes --cluster-config-file "$i.conf" --repl-diskless-sync-delay 0 >"$i.log" &
    until_says PONG $i PING
    id[i]=$(at $i CLUSTER MYID)
    at $i CLUSTER SET-CONFIG-EPOCH $((i + 1)) >/dev/null
done
at 0 CLUSTER ADDSLOTSRANGE 1 16383 >/dev/null
at 1 CLUSTER ADDSLOTS 0 >/dev/null
for i in 0 1 2; do at $i CLUSTER MEET 127.0.0.1 $((port + (i + 1) % 3)) $((port + (i + 1) % 3 + 3)) >/dev/null; done
for i in 0 1 2; do until_says cluster_state:ok $i CLUSTER INFO; done

# One key makes the snapshot take 5 seconds, as a large data set would.
at 0 SET a value >/dev/null
at 0 CONFIG SET rdb-key-save-delay 5000000 >/dev/null
at 1 CLUSTER SETSLOT 1 IMPORTING "${id[0]}" >/dev/null
at 0 CLUSTER SETSLOT 1 MIGRATING "${id[1]}" >/dev/null
at 2 CLUSTER REPLICATE "${id[0]}" >/dev/null
until_says rdb_bgsave_in_progress:1 0 INFO persistence
for i in 1 0; do [ "$(at $i CLUSTER SETSLOT 1 NODE "${id[1]}")" = OK ]; done

at 0 SET b value >/dev/null
until_says '^2$' 2 DBSIZE
primary=$(marks 0) replica=$(marks 2)
at 0 CLUSTER SETSLOT 1 STABLE >/dev/null
repaired=$(marks 2)
echo "marks after the sync: primary $primary, replica $replica; on the replica after SETSLOT STABLE: $repaired"
[ "$primary $replica $repaired" = "0 1 0" ]
