#!/usr/bin/env bash
# A promoted replica follows its old primary, although that has a lower epoch, if the primary once gave up its slots.
#
# Versions: Redis 7.0.15. From the source, 7.2.4 and later are not affected.
# Expected: A replaced primary that restarts loses to its successor's higher epoch.
# Observed: It does, unless it had run CLUSTER DELSLOTSRANGE and then ADDSLOTSRANGE at some earlier time. The successor
#           then still regards the slots as unclaimed, accepts the old claim, and becomes a replica again.
# Impact:   The successor's writes are lost, or both nodes end up as replicas of each other.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"

declare -A ports pids
is_used() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
cli() { redis-cli -s "$1.sock" "${@:2}"; }
await() { # NODE PATTERN COMMAND...
    for _ in {1..600}; do
        if cli "$1" "${@:3}" 2>/dev/null | grep -q "$2"; then return; fi
        sleep 0.1
    done
    return 1
}
start() {
    local port=${ports[$1]:-$((10000 + RANDOM % 20000))}
    while [ -z "${ports[$1]:-}" ] && { is_used $port || is_used $((port + 1)); }; do port=$((port + 2)); done
    redis-server --port "$port" --cluster-port $((port + 1)) --unixsocket "$1.sock" --cluster-enabled yes --save '' \
        --cluster-config-file "$1.conf" --dbfilename "$1.rdb" --cluster-node-timeout 2000 --repl-diskless-sync-delay 0 >>"$1.log" &
    ports[$1]=$port pids[$1]=$!
    await "$1" PONG ping
}

fail_over() { # OLD NEW [gives-up]: sets `role` to that of the successor after the old primary has restarted
    start "$1" && start "$2"
    cli "$1" cluster addslotsrange 0 16383
    cli "$1" cluster meet 127.0.0.1 "${ports[$2]}" $((ports[$2] + 1))
    await "$2" OK cluster replicate "$(cli "$1" cluster myid)"
    await "$2" master_link_status:up info replication
    await "$2" cluster_slots_assigned:16384 cluster info
    if [ $# -gt 2 ]; then
        cli "$1" cluster delslotsrange 0 16383
        sleep 3 # for a heartbeat
        cli "$1" cluster addslotsrange 0 16383
    fi
    sleep 3
    kill "${pids[$1]}" && wait "${pids[$1]}"
    cli "$2" cluster failover takeover
    kill -STOP "${pids[$2]}" # so that the old primary speaks first
    start "$1" && sleep 0.5
    kill -CONT "${pids[$2]}" && sleep 2
    role=$(cli "$2" role | head -1)
} >/dev/null

fail_over a b && ordinary=$role
fail_over c d gives-up
echo "role of the successor: $ordinary ordinarily, $role if the old primary once gave up its slots"
[ "$ordinary $role" = 'master slave' ]
