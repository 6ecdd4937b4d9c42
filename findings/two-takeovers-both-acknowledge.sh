#!/usr/bin/env bash
# Two replicas of one shard can both be promoted and both acknowledge writes.
#
# Versions: Redis 7.0.15, with a failed primary and two replicas.
# Expected: The second CLUSTER FAILOVER TAKEOVER fails, or the node that loses rejects writes.
# Observed: Both commands return OK. Both nodes accept writes for the same slots until they learn about each other, 0.2
#           to 4 seconds later. The loser's acknowledged writes are discarded.
# Impact:   A failover tool must decide in one place, and must not promote a second replica while the first may have
#           received the command.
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

n() { redis-cli -p "$((port + $1))" "${@:2}"; } # node 0, 1 or 2
for i in 0 1 2; do
    mkdir "$i"
    redis-server --dir "$dir/$i" --port $((port + i)) --cluster-enabled yes --cluster-port $((port + i + 3)) \
        --save '' --repl-diskless-sync-delay 0 --cluster-replica-no-failover yes >"$i.log" &
    pids[i]=$!
    timeout 60 bash -c "until redis-cli -p $((port + i)) ping; do sleep 0.1; done" >/dev/null 2>&1
done
n 0 cluster addslotsrange 0 16383 >/dev/null
for i in 1 2; do n "$i" cluster meet 127.0.0.1 "$port" "$((port + 3))" >/dev/null; done
id=$(n 0 cluster myid)
for i in 1 2; do
    until n "$i" cluster replicate "$id" 2>/dev/null | grep -q OK; do sleep 0.2; done
    until n "$i" info replication | grep -q master_link_status:up; do sleep 0.2; done
done
for i in 0 1 2; do until [ "$(n "$i" cluster nodes | grep -c 'slave.* connected')" = 2 ]; do sleep 0.2; done; done
kill -9 "${pids[0]}"
wait "${pids[0]}" 2>/dev/null || true

# Queue the commands in both sockets while the replicas are stopped, so that each runs them before learning of the
# other.
kill -STOP "${pids[1]}" "${pids[2]}"
exec 4<>"/dev/tcp/127.0.0.1/$((port + 1))" 5<>"/dev/tcp/127.0.0.1/$((port + 2))"
for i in 1 2; do
    { printf 'cluster failover takeover\r\n' && printf "set from-$i-%d x\\r\\n" {1..500}; } >&$((i + 3))
done
kill -CONT "${pids[1]}" "${pids[2]}"
timeout 60 head -n 501 <&4 >answers.1
timeout 60 head -n 501 <&5 >answers.2
until { n 1 info replication && n 2 info replication; } | grep -q master_link_status:up; do sleep 0.2; done
orders=$(head -qn 1 answers.1 answers.2 | tr -d '\r' | tr '\n' ' ')
acknowledged=$(($(grep -c '^+OK' answers.1) + $(grep -c '^+OK' answers.2) - 2))
left=$(n 1 dbsize)
echo "takeovers: $orders; acknowledged $acknowledged writes, $left are left"
[ "$orders" = '+OK +OK ' ] && [ "$left" -lt "$acknowledged" ]
