#!/usr/bin/env bash
# ioredis and node-redis compute the wrong slot for a key with empty braces before a hash tag.
#
# Versions: cluster-key-slot 1.1.2, which both clients use, and Redis 7.0.15.
# Expected: The client and the server compute the same slot for `report:{}:{7}`.
# Observed: The server hashes the entire key, because the first braces are empty. The library hashes `:{7`. The slots
#           are 11744 and 4211.
# Impact:   Templates with an empty value produce such keys. Each command is redirected, and the client can combine keys
#           that the server rejects with CROSSSLOT.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
npm install --loglevel=error --no-audit --no-fund cluster-key-slot@1.1.2 >/dev/null
port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port" || : <"/dev/tcp/127.0.0.1/$((port + 1))") 2>/dev/null; do port=$((port + 2)); done
redis-server --port "$port" --cluster-port $((port + 1)) --unixsocket s --cluster-enabled yes --save '' >log &
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

slots() { # KEY: prints the slot from the server and from the library
    echo "$(redis-cli -s s cluster keyslot "$1") $(node -p 'require("cluster-key-slot")(process.argv[1])' "$1")"
}
ordinary=$(slots 'report:{5}:{7}')
empty=$(slots 'report:{}:{7}')
echo "server and library: report:{5}:{7} $ordinary, report:{}:{7} $empty"
[ "$ordinary" = '9974 9974' ] && [ "$empty" = '11744 4211' ]
