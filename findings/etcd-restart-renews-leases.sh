#!/usr/bin/env bash
# Restarting etcd resets every lease to its full TTL.
#
# Versions: etcd 3.4.23.
# Expected: A 600-second lease with 592 seconds left has less time left after a restart.
# Observed: It has 600 seconds left.
# Impact:   Each restart keeps the locks and registrations of dead clients for another full lease. If restarts are more
#           frequent than the TTL, they never expire.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download etcd-{server,client}=3.4.23*
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port" || : <"/dev/tcp/127.0.0.1/$((port + 1))") 2>/dev/null; do port=$((port + 2)); done
url=http://127.0.0.1:$port peer=http://127.0.0.1:$((port + 1))
export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=$url

start() {
    etcd --data-dir data --listen-client-urls "$url" --advertise-client-urls "$url" --listen-peer-urls "$peer" \
        --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" >>log 2>&1 &
    server=$!
    timeout 60 bash -c 'until etcdctl get ready; do sleep 0.2; done' >/dev/null 2>&1
}
left() { etcdctl lease timetolive "$lease" | sed 's/.*remaining(\([0-9]*\)s).*/\1/'; }
start
lease=$(etcdctl lease grant 600 | cut -d ' ' -f 2)
until before=$(left) && [ "$before" -le 592 ]; do sleep 0.5; done
kill "$server"
wait "$server" 2>/dev/null || true
start
after=$(left)
echo "left of 600 s: $before before the restart, $after after it"
[ "$after" -gt "$before" ]
