#!/usr/bin/env bash
# HSCAN misses elements when it continues on a replica or after a failover.
#
# Versions: Redis 7.0.15.
# Expected: A cursor from another server produces an error, or at worst duplicates.
# Observed: A scan of 20,000 fields that starts on the primary and finishes on an in-sync replica ends normally, but
#           misses a quarter of the fields. Each process uses its own hash seed. SCAN, SSCAN and ZSCAN behave the same
#           way.
# Impact:   Cleanup jobs, exports and counts skip data without any error, including behind a load balancer.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 1)); done

start() { # NAME OPTION...
    redis-server --unixsocket "$1" --save '' "${@:2}" >"$1.log" &
    timeout 60 bash -c "until redis-cli -s $1 ping; do sleep 0.1; done" >/dev/null 2>&1
}
start primary --port "$port" --repl-diskless-sync-delay 0
redis-cli -s primary eval "for i = 1, 20000 do redis.call('HSET', 'h', 'field' .. i, i) end" 0 >/dev/null
start replica --port 0 --replicaof "127.0.0.1 $port"
timeout 60 bash -c 'until redis-cli -s replica info replication | grep -q master_link_status:up; do sleep 0.1; done'

scan() { # FIRST SECOND: counts the fields of a scan that switches servers halfway
    local cursor=0 server=$1
    : >fields
    while :; do
        redis-cli -s "$server" hscan h "$cursor" count 500 >page
        read -r cursor <page
        tail -n +2 page | grep ^field >>fields
        [ "$cursor" != 0 ] || break
        [ "$(wc -l <fields)" -lt 10000 ] || server=$2
    done
    sort -u fields | wc -l
}
echo "primary to the end:          $(scan primary primary) of 20000" | tee whole
seen=$(scan primary replica)
echo "the second half at a replica: $seen of 20000"
grep -q ' 20000 of' whole
[ "$seen" -gt 12000 ] && [ "$seen" -lt 18000 ]
