#!/usr/bin/env bash
# A paused primary that is demoted applies no replicated writes until the pause ends.
#
# Versions: Redis 7.0.15, with one primary and one replica.
# Expected: CLIENT PAUSE WRITE affects only clients, or ends when the node is demoted.
# Observed: After the failover, the old primary reports that it is a replica with its link up. It applies the new
#           primary's writes only after the pause ends.
# Impact:   The shard has a single copy of new writes for the rest of the pause. Keep the pause short, or end it with
#           CLIENT UNPAUSE.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
port=$((10000 + RANDOM % 20000))
busy() { (for i in {0..3}; do : <"/dev/tcp/127.0.0.1/$((port + i))" && exit; done; exit 1) 2>/dev/null; }
while busy; do port=$((port + 4)); done

n() { redis-cli -p "$((port + $1))" "${@:2}"; } # node 0 or 1
for i in 0 1; do
    mkdir "$i"
    redis-server --dir "$dir/$i" --port $((port + i)) --cluster-enabled yes --cluster-port $((port + i + 2)) \
        --save '' --repl-diskless-sync-delay 0 >"$i.log" &
    timeout 60 bash -c "until redis-cli -p $((port + i)) ping; do sleep 0.1; done" >/dev/null 2>&1
done
n 0 cluster addslotsrange 0 16383 >/dev/null
n 1 cluster meet 127.0.0.1 "$port" "$((port + 2))" >/dev/null
until n 1 cluster replicate "$(n 0 cluster myid)" 2>/dev/null | grep -q OK; do sleep 0.2; done
until n 1 info replication | grep -q master_link_status:up; do sleep 0.2; done
until n 0 cluster nodes | grep -q slave; do sleep 0.2; done

n 0 client pause 600000 write >/dev/null
n 1 cluster failover takeover >/dev/null
until n 0 info replication | grep -q master_link_status:up; do sleep 0.2; done
n 1 set key value >/dev/null
sleep 5
role=$(n 0 role | head -n 1)
paused=$(n 0 dbsize)
n 0 client unpause >/dev/null
timeout 60 bash -c "until [ \$(redis-cli -p $port dbsize) = 1 ]; do sleep 0.2; done"
echo "the old primary is a $role with $paused keys after 5 s, and has $(n 0 dbsize) once the pause is ended"
[ "$role $paused" = 'slave 0' ]
