#!/usr/bin/env bash
# Valkey reports multi=0 for a client whose transaction has ended.
#
# Versions: Valkey 9.1.0 and Redis 7.4.7.
# Expected: CLIENT INFO and CLIENT LIST show multi=-1 outside a transaction, and multi=0 only directly after MULTI.
# Observed: Redis returns to -1 after EXEC. Valkey stays at 0, even after RESET.
# Impact:   A tool that waits until no client has an open transaction waits forever. It must test the flag x instead.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=7.4.7 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

declare -A seen
for server in redis valkey; do
    "$server/bin/$server-server" --port 0 --unixsocket $server.sock --save '' >$server.log &
    timeout 60 bash -c "until redis/bin/redis-cli -s $server.sock ping; do sleep 0.1; done" >/dev/null 2>&1
    seen[$server]=$(printf '%s\n' 'CLIENT INFO' MULTI PING EXEC 'CLIENT INFO' RESET 'CLIENT INFO' |
        redis/bin/redis-cli -s $server.sock | grep -o ' multi=[-0-9]*' | tr -d '\n')
    echo "$server, before MULTI, after EXEC and after RESET:${seen[$server]}"
done
[ "${seen[redis]}" = ' multi=-1 multi=-1 multi=-1' ] && [ "${seen[valkey]}" = ' multi=-1 multi=0 multi=0' ]
