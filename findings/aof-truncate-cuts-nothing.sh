#!/usr/bin/env bash
# redis-check-aof --truncate-to-timestamp succeeds without cutting anything.
#
# Versions: Redis 8.8.0 with appendonly yes.
# Expected: The tool either removes the writes after the given time, or fails.
# Observed: It exits with status 0 and leaves a later FLUSHALL in effect if the log has no timestamps, which is the
#           default, or if the log has been rewritten since. Otherwise, it brings the key back.
# Impact:   A recovery script that trusts the exit status continues with an empty database.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
export PATH="$dir/redis/bin:$PATH"

until_says() { until redis-cli -s s "${@:2}" 2>&1 | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }
start() {
    redis-server --port 0 --unixsocket s --save '' --appendonly yes --aof-timestamp-enabled "$1" >log &
    until_says PONG ping
}

# check TIMESTAMPS REWRITE EXPECTED_KEYS
check() {
    local before status=0 keys
    rm -rf appendonlydir
    start "$1"
    redis-cli -s s set a 1 >/dev/null
    before=$(date +%s)
    sleep 2
    redis-cli -s s flushall >/dev/null
    if [ "$2" = yes ]; then
        redis-cli -s s bgrewriteaof >/dev/null
        until_says aof_rewrite_in_progress:0 info persistence
    fi
    redis-cli -s s shutdown && wait
    redis-check-aof --truncate-to-timestamp "$before" appendonlydir/appendonly.aof.manifest >/dev/null || status=$?
    start "$1"
    keys=$(redis-cli -s s dbsize)
    redis-cli -s s shutdown && wait
    echo "timestamps: $1, rewritten: $2, exit status: $status, keys recovered: $keys"
    [ "$status $keys" = "0 $3" ]
}
check yes no 1
check no no 0
check yes yes 0
