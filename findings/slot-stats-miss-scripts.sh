#!/usr/bin/env bash
# CLUSTER SLOT-STATS charges no CPU time for a script without a shebang.
#
# Versions: Redis 8.8.0 and Valkey 9.1.0.
# Expected: A script that declares one key adds its run time to the cpu-usec of that key's slot.
# Observed: It does if the script starts with #!lua. Without that line, cpu-usec stays at 0.
# Impact:   Most rate limiters and job queues use such scripts. Their slots look idle, however busy they keep the node.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

cli() { redis/bin/redis-cli -s "$server.sock" "$@"; }

# Runs a script 1,000 times on a key, and prints the CPU time of the key's slot.
cpu_usec() {
    [ "$(cli -r 1000 EVAL "$2" 1 "$1" | tail -1)" = 1000 ] || return
    slot=$(cli CLUSTER KEYSLOT "$1")
    cli CLUSTER SLOT-STATS SLOTSRANGE "$slot" "$slot" | grep -A1 -x cpu-usec | tail -1
}

port=$((20000 + RANDOM % 10000))
script="return redis.call('INCR', KEYS[1])"
for server in redis valkey; do
    port=$((port + 2))
    "$server/bin/$server-server" --port $port --cluster-port $((port + 1)) --bind 127.0.0.1 --unixsocket $server.sock --save '' \
        --cluster-enabled yes --cluster-config-file $server.conf --cluster-slot-stats-enabled yes >$server.log &
    timeout 60 bash -c "until redis/bin/redis-cli -s $server.sock CLUSTER ADDSLOTSRANGE 0 16383; do sleep 0.1; done" >/dev/null 2>&1
    timeout 60 bash -c "until redis/bin/redis-cli -s $server.sock CLUSTER INFO | grep -q state:ok; do sleep 0.1; done"
    with=$(cpu_usec a $'#!lua\n'"$script")
    without=$(cpu_usec b "$script")
    echo "$server, cpu-usec after 1,000 calls: $with with a shebang, $without without"
    [ "$with" -gt 0 ]
    [ "$without" = 0 ]
done
