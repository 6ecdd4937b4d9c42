#!/usr/bin/env bash
# Valkey marks a primary as failed the moment that another node responds at its address, and keeps the mark long after.
#
# Versions: Valkey 9.1.0 and Redis 8.8.0, with three primaries and a cluster-node-timeout of 60 seconds.
# Expected: Two primaries that restart at each other's ports are not failed, because they were down for far less than the
#           node timeout.
# Observed: Valkey's third node marks both as failed at once, and reports cluster_state:fail. The marks are still there
#           15 seconds after it has reconnected to both. Redis marks neither node.
# Impact:   When pods swap addresses, a Valkey cluster is down for twice its node timeout. Keep that setting low.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..5}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 6)); done
at() { redis/bin/redis-cli -s "$1.sock" "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }

# start PRODUCT NODE PORT-OFFSET
start() {
    "$1/bin/$1-server" --bind 127.0.0.1 --port $((port + $3)) --cluster-port $((port + $3 + 3)) --unixsocket "$1$2.sock" \
        --save '' --cluster-enabled yes --cluster-config-file "$1$2.conf" --cluster-node-timeout 60000 >>"$1$2.log" &
    until_says PONG "$1$2" PING
}

# Sets `result` to the number of failed nodes in the view of the node that kept its address, and its cluster state.
swap() {
    for i in 0 1 2; do
        start "$1" $i $i
        at "$1$i" CLUSTER ADDSLOTSRANGE $((i * 5462)) $((i == 2 ? 16383 : i * 5462 + 5461)) >/dev/null
        at "$1$i" CLUSTER MEET 127.0.0.1 $port $((port + 3)) >/dev/null
    done
    for i in 0 1 2; do until_says cluster_state:ok "$1$i" CLUSTER INFO; done
    for i in 1 2; do at "$1$i" CLUSTER SAVECONFIG >/dev/null; done
    # Frozen nodes cannot announce their new ports, so the third node finds out by connecting to the old ones.
    kill -STOP "$(at "${1}0" INFO server | sed -n 's/^process_id:\([0-9]*\).*/\1/p' | tee pid)"
    for i in 1 2; do at "$1$i" SHUTDOWN NOSAVE >/dev/null; done
    start "$1" 1 2
    start "$1" 2 1
    kill -CONT "$(cat pid)"
    sleep 15
    result="$(at "${1}0" CLUSTER NODES | grep -c 'master,fail' || true) $(at "${1}0" CLUSTER INFO | grep -o 'cluster_state:[a-z]*')"
    for i in 0 1 2; do at "$1$i" SHUTDOWN NOSAVE >/dev/null; done
    wait
}

swap valkey
valkey=$result
swap redis
echo "failed nodes and state 15 seconds after the swap: Valkey $valkey; Redis $result"
[ "$valkey" = '2 cluster_state:fail' ] && [ "$result" = '0 cluster_state:ok' ]
