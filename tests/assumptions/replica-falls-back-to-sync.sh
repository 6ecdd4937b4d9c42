#!/usr/bin/env bash
# A replica whose PSYNC fails with BUSY falls back to SYNC, and its replication offset is wrong from then on.
#
# Versions: Redis 7.4.7.
# Expected: The replica tries PSYNC again later, as it does after a LOADING error.
# Observed: It takes the error for a primary that lacks PSYNC, and sends SYNC. If that succeeds, it has all data, but
#           counts its offset from 0, so it seems to lag by a constant amount. When it reconnects, it asks for the
#           stream from that offset, and applies old writes again: a counter is 100 on the primary and more on the replica.
#           SYNC succeeds only if the script ends between the two commands, so the second half denies PSYNC instead.
# Impact:   WAIT never counts the replica, and only a full synchronization repairs it.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/env" -c conda-forge redis-server=7.4.7 >/dev/null
export PATH="$dir/env/bin:$PATH" REDISCLI_AUTH=secret

port=$((10000 + RANDOM % 20000))
free_port() { while port=$((port + 1)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done; }
at() { redis-cli -s "$1.sock" "${@:2}" 2>&1; }
await() { until "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }
field() { at "$1" INFO everything | tr -d '\r' | sed -n "s/^$2://p"; }
for node in replica primary; do
    free_port
    redis-server --bind 127.0.0.1 --port $port --unixsocket $node.sock --save '' --dbfilename $node.rdb --requirepass secret \
        --masterauth secret --busy-reply-threshold 10 --repl-diskless-sync-delay 0 --repl-ping-replica-period 3600 >$node.log &
    await PONG at $node PING
done
await OK at replica REPLICAOF 127.0.0.1 $port
await up field replica master_link_status
at primary -r 100 INCR counter >/dev/null
await '^100' at replica GET counter

at primary EVAL 'while true do end' 0 >/dev/null &
await BUSY at primary PING
await 1 at replica CLIENT KILL TYPE master
await 'Retrying with SYNC' cat replica.log
grep -m1 -A1 'PSYNC.*BUSY\|BUSY.*PSYNC' replica.log | cut -c1-130
await OK at primary SCRIPT KILL
await up field replica master_link_status

await OK at primary ACL SETUSER default -psync
await 1 at replica CLIENT KILL TYPE master
await '^0' field replica repl_backlog_first_byte_offset
await up field replica master_link_status
lag=$(($(field primary master_repl_offset) - $(field replica slave_repl_offset)))
echo "after SYNC, the replica's counter is $(at replica GET counter), and it seems to lag by $lag bytes"
[ "$(at replica GET counter)" = 100 ] && [ $lag -gt 2000 ]

await OK at primary ACL SETUSER default +psync
value=$(printf %024d 0) # makes the wrong offset fall between two commands
at primary SET other $value >/dev/null
await $value at replica GET other
await 1 at replica CLIENT KILL TYPE master
await "^$(field primary master_repl_offset)\$" field replica slave_repl_offset
echo "after a reconnection, the counter is $(at primary GET counter) on the primary and $(at replica GET counter) on the replica"
[ "$(at replica GET counter)" -gt 100 ]
