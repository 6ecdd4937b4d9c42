#!/usr/bin/env bash
# With the default user disabled, a restart skips the transactions in the append-only file.
#
# Versions: Redis 7.0.15 and Valkey 9.1.0. Redis 8.6.2 keeps them.
# Expected: A clean restart keeps every write, whichever users exist.
# Observed: The server checks the commands inside MULTI against the permissions of the default user while it loads the
#           file. 'user default off' has none, so the server logs an error and starts without those writes.
# Impact:   Transactions, and scripts with several writes, are lost. Use 'user default off ~* &* +@all'.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" redis; done
libs=$(echo "$dir"/redis/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH=$libs
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

cli() { REDISCLI_AUTH=secret redis/usr/bin/redis-cli -s node/socket --user admin "$@"; }

start() {
    "$1" node/conf >>log &
    for _ in $(seq 600); do
        [ "$(cli PING 2>/dev/null)" = PONG ] && return
        sleep 0.1
    done
    return 1
}

# check SERVER RULES EXPECTED: writes a key in a transaction, and reads it after a clean restart.
check() {
    rm -rf node && mkdir node
    printf '%s\n' 'port 0' 'dir node' 'unixsocket socket' 'appendonly yes' "user default $2" 'user admin on >secret ~* +@all' >node/conf
    start "$1"
    printf 'MULTI\nINCR key\nINCR key\nEXEC\n' | cli >/dev/null
    kill $! && wait $!
    start "$1"
    value=$(cli GET key)
    kill $! && wait $!
    echo "${1##*/}, user default $2: the key is ${value:-missing}"
    [ "$value" = "$3" ]
}

for server in redis/usr/bin/redis-server valkey/bin/valkey-server; do
    check $server 'off' ''
    check $server 'off ~* &* +@all' 2
done
