#!/usr/bin/env bash
# A primary that loses a slot through gossip deletes its keys, but does not replicate that.
#
# Versions: Redis 7.0.15.
# Expected: A replica that has acknowledged all of its primary's writes has the same keys.
# Observed: After another primary has claimed the slot, the primary has 0 keys in it, and its replica has 1.
# Impact:   The replica has the only copy of those keys until its next full sync. If the slot returns to the shard, a
#           failover brings back old keys.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
on() { redis-cli -s "$dir/$1/s" "${@:2}"; }
until_shown() { # PATTERN NODE COMMAND...
    for _ in $(seq 600); do if on "${@:2}" 2>/dev/null | grep -q "$1"; then return; else sleep 0.1; fi; done
    return 1
}
port=$((10000 + RANDOM % 20000))
for node in primary replica other; do
    while (: <"/dev/tcp/127.0.0.1/$port" || : <"/dev/tcp/127.0.0.1/$((port + 1))") 2>/dev/null; do port=$((port + 2)); done
    mkdir $node
    redis-server --dir $node --port "$port" --cluster-port $((port + 1)) --unixsocket s --cluster-enabled yes --save '' \
        --repl-diskless-sync-delay 0 >$node/log &
    until_shown PONG $node ping
    [ $node != other ] || on other cluster set-config-epoch 100
    [ $node = primary ] || on primary cluster meet 127.0.0.1 "$port" $((port + 1))
done >/dev/null
until_shown OK primary cluster addslotsrange 0 16383
until_shown OK replica cluster replicate "$(on primary cluster myid)"
until_shown OK primary set key value
until_shown '^1$' replica dbsize
until_shown cluster_state:ok other cluster info

slot=$(on primary cluster keyslot key)
until_shown . other cluster bumpepoch
until_shown OK other cluster setslot "$slot" node "$(on other cluster myid)"
until_shown MOVED primary get key
acknowledged=$(printf 'set later 1\nwait 1 30000\n' | on primary | tail -1)
counts="$(on primary cluster countkeysinslot "$slot") $(on replica cluster countkeysinslot "$slot")"
echo "replicas in sync: $acknowledged; keys of the slot on the primary and the replica: $counts"
[ "$acknowledged $counts" = '1 0 1' ]
