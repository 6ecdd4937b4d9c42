#!/usr/bin/env bash
# A promoted replica that crashes soon after a full sync restarts with its old data.
#
# Versions: Redis 7.0.15 with appendonly yes and appendfsync always.
# Expected: Acknowledged writes survive a crash.
# Observed: After a full sync, the server rewrites its append-only file in the background, and a restart loads the old
#           file until that finishes. A server with 20,000 keys is promoted and acknowledges a write. Its files at that
#           moment load as the 1 key that it had before the sync. INFO reports aof_last_write_status:ok throughout.
# Impact:   With gigabytes of data, the window lasts minutes. Prefer to promote a replica with
#           aof_rewrite_in_progress:0.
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

at() { redis-cli -s "$dir/$1/s" "${@:2}"; }
start() { # NAME OPTION...: starts a server in the directory NAME
    mkdir -p "$1"
    redis-server --dir "$dir/$1" --unixsocket s --save '' --enable-debug-command yes "${@:2}" >"$1.log" &
    timeout 60 bash -c "until redis-cli -s $1/s ping | grep PONG; do sleep 0.1; done" >/dev/null 2>&1
}
start primary --port "$port" --repl-diskless-sync-delay 0
at primary debug populate 20000 >/dev/null
# The per-key delay makes saving 20,000 keys take as long as saving many gigabytes.
start replica --port 0 --appendonly yes --appendfsync always --rdb-key-save-delay 500
at replica set mine 'from before' >/dev/null
at replica replicaof 127.0.0.1 "$port" >/dev/null
until at replica info replication | grep -q master_link_status:up; do sleep 0.1; done
at replica replicaof no one >/dev/null
held=$(at replica dbsize)
acknowledged=$(at replica set new 'from after')
status=$(at replica info persistence | grep -o 'aof_last_write_status:ok')
cp -r replica crashed && rm -f crashed/s
start crashed --port 0 --appendonly yes
echo "held $held keys, acknowledged a write: $acknowledged, $status; after the crash: $(at crashed dbsize), $(at crashed get mine)"
[ "$held $acknowledged $status" = '20000 OK aof_last_write_status:ok' ]
[ "$(at crashed dbsize) $(at crashed get mine)$(at crashed get new)" = '1 from before' ]
# Redis does not shut down while it is writing its initial AOF.
until at replica info persistence | grep -q aof_rewrite_in_progress:0; do sleep 0.5; done
