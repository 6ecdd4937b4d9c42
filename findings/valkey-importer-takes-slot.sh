#!/usr/bin/env bash
# A Valkey node with a leftover import takes the slot from its new owner, which deletes the keys.
#
# Versions: Valkey 9.1.0 and Redis 8.8.0.
# Expected: A node that was down while its slot migrated to another node learns of the new owner when it returns.
# Observed: If Valkey first hears that the source no longer claims the slot, it completes the import by itself, with the
#           highest config epoch. The owner gives up the slot and deletes its keys. Redis leaves the slot alone.
# Impact:   A migration target that was replaced or abandoned must not return with its IMPORTING mark.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..5}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 6)); done
at() { redis/bin/redis-cli -s "$product$1.sock" "${@:2}" 2>&1; } # node 0: the source, 1: the first target, 2: the second
until_says() { until at "${@:2}" | grep -q -- "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }
start() {
    "$product/bin/$product-server" --bind 127.0.0.1 --port $((port + $1)) --cluster-port $((port + $1 + 3)) --save '' \
        --unixsocket "$product$1.sock" --cluster-enabled yes --cluster-config-file "$product$1.conf" \
        --cluster-node-timeout 2000 --cluster-require-full-coverage no >>"$product$1.log" &
    pids[$1]=$!
    until_says PONG "$1" PING
}

# Sets `result` to the number of keys that the second target still has. The key "a" is in slot 15495.
migrate() {
    for i in 0 1 2; do
        start $i
        id[i]=$(at $i CLUSTER MYID)
        at $i CLUSTER SET-CONFIG-EPOCH $((i + 1)) >/dev/null
        at $i CLUSTER ADDSLOTSRANGE $((i == 2 ? 0 : 10923 - i * 5461)) $((16383 - i * 5461)) >/dev/null
    done
    for i in 0 1 2; do at $i CLUSTER MEET 127.0.0.1 $((port + (i + 1) % 3)) $((port + (i + 1) % 3 + 3)) >/dev/null; done
    for i in 0 1 2; do until_says cluster_slots_assigned:16384 $i CLUSTER INFO; done
    at 1 CLUSTER SETSLOT 15495 IMPORTING "${id[0]}" >/dev/null
    at 1 CLUSTER SAVECONFIG >/dev/null
    at 1 SHUTDOWN NOSAVE >/dev/null
    at 2 CLUSTER SETSLOT 15495 IMPORTING "${id[0]}" >/dev/null
    for i in 2 0; do at $i CLUSTER SETSLOT 15495 NODE "${id[2]}" >/dev/null; done
    until_says OK 2 SET a value
    kill -STOP "${pids[2]}" # so that the first target hears from the source first
    start 1
    until_says _pong_received 1 CLUSTER INFO
    kill -CONT "${pids[2]}"
    sleep 3
    result=$(at 2 DBSIZE)
    for i in 0 1 2; do at $i SHUTDOWN NOSAVE >/dev/null; done
    wait
}

product=valkey migrate
valkey=$result
product=redis migrate
echo "keys left on the slot's owner after the first target has returned: Valkey $valkey; Redis $result"
[ "$valkey" = 0 ] && [ "$result" = 1 ]
