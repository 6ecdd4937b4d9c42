#!/usr/bin/env bash
# Replicas publish different keyspace events than their primary.
#
# Versions: Redis 7.0.15, with notify-keyspace-events KEA on both nodes.
# Expected: A replica publishes the same events as its primary.
# Observed: A replica publishes events for the rewritten commands that it receives. The primary's expired, incrbyfloat,
#           spop and hincrbyfloat become del, set, srem and hset.
# Impact:   A subscriber on a replica never sees `expired`, and cannot tell an expired session from a deleted one.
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
    redis-server --unixsocket "$1" --save '' --notify-keyspace-events KEA "${@:2}" >"$1.log" &
    timeout 60 bash -c "until redis-cli -s $1 ping; do sleep 0.1; done" >/dev/null 2>&1
}
start primary --port "$port" --repl-diskless-sync-delay 0
start replica --port 0 --replicaof "127.0.0.1 $port"
until redis-cli -s replica info replication | grep -q master_link_status:up; do sleep 0.1; done
for server in primary replica; do
    redis-cli -s "$server" psubscribe '__keyspace@0__:*' >"$server.events" &
    until [ "$(redis-cli -s "$server" pubsub numpat)" = 1 ]; do sleep 0.1; done
done
redis-cli -s primary >/dev/null <<'COMMANDS'
set session x px 50
incrbyfloat balance 1.5
sadd tickets a b
spop tickets
getset colour red
hincrbyfloat account balance 1.5
COMMANDS
last() { # SERVER KEY COUNT: waits for COUNT events of a key and prints the last one
    timeout 30 bash -c "until [ \$(grep -cx '__keyspace@0__:$2' $1.events) -ge $3 ]; do sleep 0.1; done"
    sleep 0.2
    grep -x -A1 "__keyspace@0__:$2" "$1.events" | tail -n 1
}
for server in primary replica; do
    # SET with a TTL publishes two events, and the expiration is the third.
    echo "$server" "$(last "$server" session 3)" "$(last "$server" balance 1)" "$(last "$server" tickets 2)" \
        "$(last "$server" colour 1)" "$(last "$server" account 1)"
done | tee seen
[ "$(cat seen)" = 'primary expired incrbyfloat spop set hincrbyfloat
replica del set srem set hset' ]
