#!/usr/bin/env bash
# A Redis Cluster node that is importing a slot never learns who owns it.
#
# Versions: Redis 7.0.15. The script uses DELSLOTS to simulate a node that has just joined.
# Expected: A new node learns the owner of every slot within about a second.
# Observed: If it gets `CLUSTER SETSLOT ... IMPORTING` first, it ignores gossip about that slot and rejects its keys
#           with "CLUSTERDOWN Hash slot not served". `CLUSTER SETSLOT ... NODE` with the owner's ID fixes it.
# Impact:   A tool that adds a node and immediately migrates slots to it fails intermittently, and retrying does not
#           help.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"

free() { # prints an unused port
    local port=$((10000 + RANDOM % 20000))
    while (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 1)); done
    echo "$port"
}
declare -A port bus
for node in old new; do
    port[$node]=$(free) bus[$node]=$(free)
    mkdir $node
    (cd $node && exec redis-server --port "${port[$node]}" --cluster-port "${bus[$node]}" --cluster-enabled yes --save '' \
        --cluster-require-full-coverage no >log) &
done
on() { redis-cli -p "${port[$1]}" "${@:2}"; }
until_true() { timeout 30 bash -c "until $1; do sleep 0.1; done" >/dev/null 2>&1; }
export PATH
until_true "redis-cli -p ${port[old]} ping && redis-cli -p ${port[new]} ping"
on old cluster addslotsrange 0 16383 >/dev/null
on new cluster meet 127.0.0.1 "${port[old]}" "${bus[old]}" >/dev/null
until_true "redis-cli -p ${port[new]} cluster nodes | grep -q ' 0-16383'"
until_true "redis-cli -p ${port[old]} cluster info | grep -q cluster_state:ok"

owner=$(on old cluster myid)
on new cluster delslots 5 6 >/dev/null
on new cluster setslot 6 importing "$owner" >/dev/null
until_true "redis-cli -p ${port[new]} cluster nodes | grep -q ' 0-5 '" # gossip has restored slot 5
sleep 3                                                                # three more gossip messages
known=$(on new cluster nodes | grep "^$owner" | grep -o 'connected.*')
on old set albd value >/dev/null # this key is in slot 6
sent=$(on old migrate 127.0.0.1 "${port[new]}" albd 0 1000 copy 2>&1 || true)
on new cluster setslot 6 node "$owner" >/dev/null
told=$(on old migrate 127.0.0.1 "${port[new]}" albd 0 1000 copy 2>&1 || true)
echo "slots that it knows an owner of: $known"
echo "a key of slot 6: $sent; once it was told the owner: $told"
[ "$known" = 'connected 0-5 7-16383' ] && [[ $sent == *'CLUSTERDOWN Hash slot not served'* ]] && [ "$told" = OK ]
