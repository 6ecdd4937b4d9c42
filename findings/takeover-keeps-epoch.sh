#!/usr/bin/env bash
# After a replica meets its own address, CLUSTER FAILOVER TAKEOVER does not give it a new config epoch.
#
# Versions: Redis 7.0.15, with one primary and one replica.
# Expected: TAKEOVER always gives the replica a higher config epoch than its primary's.
# Observed: A replica that receives its own cluster bus message adopts the epoch in it, which is its primary's. If that
#           is the highest epoch, TAKEOVER returns OK and keeps it. Without the message, the epoch rises from 1 to 2.
# Impact:   Two primaries then claim the slots with the same epoch, and their node IDs decide which one keeps them. A
#           replica can message itself when it restarts at another node's former address, as pods do.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..7}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 8)); done

n() { redis-cli -p "$((port + $1))" "${@:2}" | tr -d '\r'; } # node 0 to 3
meet() { n "$1" cluster meet 127.0.0.1 "$((port + $2))" "$((port + $2 + 4))" >/dev/null; }
epoch() { n "$1" cluster info | sed -n 's/^cluster_my_epoch://p'; }
for i in 0 1 2 3; do
    mkdir "$i"
    redis-server --dir "$dir/$i" --port $((port + i)) --cluster-enabled yes --cluster-port $((port + i + 4)) \
        --save '' --repl-diskless-sync-delay 0 --cluster-replica-no-failover yes >"$i.log" &
    pids[i]=$!
    timeout 60 bash -c "until redis-cli -p $((port + i)) ping; do sleep 0.1; done" >/dev/null 2>&1
done

# Two separate clusters: node 1 replicates node 0, and node 3 replicates node 2.
for i in 0 2; do
    n "$i" cluster set-config-epoch 1 >/dev/null
    n "$i" cluster addslotsrange 0 16383 >/dev/null
    meet $((i + 1)) "$i"
    until n $((i + 1)) cluster replicate "$(n "$i" cluster myid)" | grep -q OK; do sleep 0.2; done
    until n $((i + 1)) info replication | grep -q master_link_status:up; do sleep 0.2; done
done
meet 3 3
until n 3 cluster info | grep -q meet_received && ! n 3 cluster nodes | grep -q handshake; do sleep 0.2; done

# Stop the primaries, so that they cannot resolve a tie before the epochs are read.
kill -STOP "${pids[0]}" "${pids[2]}"
replies="$(n 1 cluster failover takeover) $(n 3 cluster failover takeover)"
echo "takeovers: $replies; epoch of an ordinary replica: $(epoch 1); of one that met itself: $(epoch 3)"
[ "$replies $(epoch 1) $(epoch 3)" = 'OK OK 2 1' ]
