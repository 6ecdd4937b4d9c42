#!/usr/bin/env bash
# A failed primary that returns after a slot migration does not become a replica.
#
# Versions: Redis 7.0.15 with cluster-allow-replica-migration no.
# Expected: The old primary becomes a replica of the node that replaced it.
# Observed: If the shard lost one slot and gained another while the node was down, the node remains a primary without
#           slots. CLUSTER INFO reports ok. FLUSHALL followed by CLUSTER REPLICATE fixes it.
# Impact:   The shard has no replica, so the next failure makes it unavailable.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..5}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 6)); done

n() { redis-cli -p "$((port + $1))" "${@:2}"; } # node 0: the primary, 1: its replica, 2: another shard
start() {
    mkdir -p "$1"
    redis-server --dir "$dir/$1" --port $((port + $1)) --cluster-enabled yes --cluster-port $((port + $1 + 3)) \
        --save '' --repl-diskless-sync-delay 0 --cluster-allow-replica-migration no >>"$1.log" &
    pids[$1]=$!
    timeout 60 bash -c "until redis-cli -p $((port + $1)) ping; do sleep 0.1; done" >/dev/null 2>&1
}
hears() { timeout 60 bash -c "until redis-cli -p $((port + $1)) cluster nodes | grep -q '$2'; do sleep 0.2; done"; }
for i in 0 1 2; do start $i; done
n 0 cluster addslotsrange 0 8191 >/dev/null
n 2 cluster addslotsrange 8192 16383 >/dev/null
n 2 cluster set-config-epoch 7 >/dev/null
for i in 1 2; do n $i cluster meet 127.0.0.1 "$port" "$((port + 3))" >/dev/null; done
for i in 0 1 2; do hears $i ' 0-8191' && hears $i ' 8192-16383'; done
until n 1 cluster replicate "$(n 0 cluster myid)" 2>/dev/null | grep -q OK; do sleep 0.2; done
until n 1 info replication | grep -q master_link_status:up; do sleep 0.2; done

kill -9 "${pids[0]}"
wait "${pids[0]}" 2>/dev/null || true
n 1 cluster failover takeover >/dev/null
id=("" "$(n 1 cluster myid)" "$(n 2 cluster myid)")
hears 2 "${id[1]}.* 0-8191"
n 2 cluster setslot 0 node "${id[2]}" >/dev/null # the shard loses slot 0 and gains slot 16383
n 1 cluster setslot 0 node "${id[2]}" >/dev/null
n 1 cluster setslot 16383 node "${id[1]}" >/dev/null
n 2 cluster setslot 16383 node "${id[1]}" >/dev/null
n 2 cluster bumpepoch >/dev/null
start 0
hears 0 "${id[1]}.* 1-8191 16383"
hears 0 "${id[2]}.* 0 8192-16382"
sleep 5 # give it time to become a replica
role=$(n 0 role | head -n 1)
slots=$(n 0 cluster nodes | grep myself | sed 's/.*connected//')
echo "the old primary is $role with slots '$slots'; its successor has $(n 1 info replication | grep connected_slaves | tr -d '\r')"
[ "$role" = master ] && [ -z "$slots" ]
