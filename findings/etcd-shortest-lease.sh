#!/usr/bin/env bash
# etcd cannot grant a one-second lease.
#
# Versions: etcd 3.4.23 with the default settings.
# Expected: The lease has the requested TTL, or the request fails.
# Observed: `lease grant 1` is "granted with TTL(2s)". The minimum is 1.5 election timeouts, rounded up, so it is 8
#           seconds with a 5-second election timeout.
# Impact:   Locks and elections wait at least twice as long as planned for a dead holder. The reply contains the real
#           TTL, but few clients check it.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download etcd-{server,client}=3.4.23*
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
export ETCDCTL_API=3
shortest() { # OPTION...: prints the TTL granted for a one-second lease
    port=$((10000 + RANDOM % 20000))
    while (: <"/dev/tcp/127.0.0.1/$port" || : <"/dev/tcp/127.0.0.1/$((port + 1))") 2>/dev/null; do port=$((port + 2)); done
    local url=http://127.0.0.1:$port peer=http://127.0.0.1:$((port + 1))
    etcd --data-dir "data$port" --listen-client-urls "$url" --advertise-client-urls "$url" --listen-peer-urls "$peer" \
        --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" "$@" >"log$port" 2>&1 &
    timeout 60 bash -c "until etcdctl --endpoints $url get ready; do sleep 0.2; done" >/dev/null 2>&1
    etcdctl --endpoints "$url" lease grant 1 | grep -o 'TTL(.*)'
    kill $!
    wait $! 2>/dev/null || true
}
default=$(shortest)
slow=$(shortest --heartbeat-interval 500 --election-timeout 5000)
echo "asked for 1 s: $default; with an election timeout of 5 s: $slow"
[ "$default" = 'TTL(2s)' ] && [ "$slow" = 'TTL(8s)' ]
