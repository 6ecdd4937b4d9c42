#!/usr/bin/env bash
# An atomic slot migration succeeds, although the target has not received some acknowledged writes.
#
# Versions: Valkey 9.1.0 and Redis 8.8.0.
# Expected: The target has every write that the source acknowledged while the slot was migrating.
# Observed: Both servers lose a key that MSETEX writes after the snapshot. Valkey also loses a SET that follows an EVAL
#           inside MULTI, if the script has called a command. A plain SET, and one before the EVAL, arrive. Of the keys
#           "after before msetex plain", Valkey's target has "before plain", and that of Redis has "after before plain".
# Impact:   These writes are lost without an error. A job during which one of them runs must be canceled.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..3}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 4)); done
on() { redis/bin/redis-cli -s "$product$1.sock" "${@:2}" 2>&1; } # node 0 is the source, and node 1 the target
wait_for() { until on "${@:2}" | grep -q -- "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }
keys_on() { on "$1" KEYS '*' | sed 's/{a}//' | sort | xargs; }

# Sets `written` and `arrived` to the keys of the source before the handover, and of the target after it. The tag {a} is
# in slot 15495. DEBUG only delays the handover, as a large slot would.
migrate() {
    for i in 0 1; do
        "$product/bin/$product-server" --bind 127.0.0.1 --port $((port + i)) --cluster-port $((port + i + 2)) --save '' \
            --unixsocket "$product$i.sock" --cluster-enabled yes --cluster-config-file "$product$i.conf" \
            --enable-debug-command local >"$product$i.log" &
        wait_for PONG $i PING
        on $i CLUSTER SET-CONFIG-EPOCH $((i + 1)) >/dev/null
    done
    on 0 CLUSTER ADDSLOTSRANGE 8192 16383 >/dev/null
    on 1 CLUSTER ADDSLOTSRANGE 0 8191 >/dev/null
    on 0 CLUSTER MEET 127.0.0.1 $((port + 1)) $((port + 3)) >/dev/null
    for i in 0 1; do wait_for cluster_state:ok $i CLUSTER INFO; done

    if [ "$product" = valkey ]; then
        on 0 DEBUG SLOTMIGRATION PREVENT-PAUSE 1 >/dev/null
        on 0 CLUSTER MIGRATESLOTS SLOTSRANGE 15495 15495 NODE "$(on 1 CLUSTER MYID)" >/dev/null
        wait_for waiting-for-paused 1 CLUSTER GETSLOTMIGRATIONS
    else
        on 0 DEBUG ASM-FAILPOINT migrate-main-channel handoff-prep >/dev/null
        on 1 CLUSTER MIGRATION IMPORT 15495 15495 >/dev/null
        wait_for wait-stream-eof 1 CLUSTER MIGRATION STATUS ALL
    fi
    printf '%s\n' 'SET {a}plain 1' 'MSETEX 1 {a}msetex 1' \
        MULTI 'SET {a}before 1' "EVAL \"return redis.call('GET', KEYS[1])\" 1 {a}plain" 'SET {a}after 1' EXEC | on 0 >/dev/null
    written=$(keys_on 0)
    if [ "$product" = valkey ]; then
        on 0 DEBUG SLOTMIGRATION PREVENT-PAUSE 0 >/dev/null
    else
        on 0 DEBUG ASM-FAILPOINT '' '' >/dev/null
    fi
    wait_for '^1$' 1 GET '{a}plain'
    arrived=$(keys_on 1)
    echo "$product: the source had: $written; the target has: $arrived"
    for i in 0 1; do on $i SHUTDOWN NOSAVE >/dev/null; done
    wait
}

product=valkey
migrate
[ "$written" = 'after before msetex plain' ] && [ "$arrived" = 'before plain' ] || exit 1
product=redis
migrate
[ "$written" = 'after before msetex plain' ] && [ "$arrived" = 'after before plain' ]
