#!/usr/bin/env bash
# Redis 8.8 accepts 'cluster-slot-stats-enabled yes' only at startup.
#
# Versions: Redis 8.8.0 and Valkey 9.1.0.
# Expected: CONFIG SET turns the slot statistics on, as it does on Valkey.
# Observed: Redis rejects 'yes', because that includes memory tracking. It accepts 'cpu', and 'yes' at startup. After
#           CONFIG SET has turned the statistics off, it rejects 'yes' again.
# Impact:   A tool cannot enable the statistics with the same command on both servers. Set them in the configuration file.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((20000 + RANDOM % 10000))

# start SERVER VALUE: starts a cluster node with that value of the setting.
start() {
    port=$((port + 2))
    node="$1, started with $2"
    "$1/bin/$1-server" --port $port --cluster-port $((port + 1)) --bind 127.0.0.1 --unixsocket $port.sock --save '' \
        --cluster-enabled yes --cluster-config-file $port.conf --cluster-slot-stats-enabled "$2" >$port.log &
    timeout 60 bash -c "until redis/bin/redis-cli -s $port.sock ping; do sleep 0.1; done" >/dev/null 2>&1
}

# change VALUE PATTERN: sets the value on the last node, and fails unless the reply matches.
change() {
    reply=$(redis/bin/redis-cli -s $port.sock CONFIG SET cluster-slot-stats-enabled "$1")
    echo "$node, CONFIG SET $1: $reply"
    [[ $reply =~ $2 ]]
}

start valkey no
change yes '^OK'
start redis no
change yes '^ERR.*memory tracking'
change cpu '^OK'
start redis yes
change no '^OK'
change yes '^ERR.*memory tracking'
