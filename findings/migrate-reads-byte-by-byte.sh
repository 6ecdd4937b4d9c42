#!/usr/bin/env bash
# MIGRATE reads the target's replies with one system call per byte.
#
# Versions: Redis 7.4.7.
# Expected: MIGRATE with KEYS batches its I/O.
# Observed: It sends the keys in a few writes, but each "+OK" reply takes five read() calls, during which the server is
#           blocked. Migrating 1,000 small keys took 5,005 reads, including five for SELECT.
# Impact:   Larger batches do little to reduce the cost of migrating small keys.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/env" -c conda-forge redis-server=7.4.7 >/dev/null
export PATH="$dir/env/bin:$PATH"

port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 1)); done
redis-server --port $port --bind 127.0.0.1 --save '' >target.log &
strace -D -e trace=read -o calls redis-server --port 0 --unixsocket source.sock --save '' >source.log &
until grep -qs Ready target.log && grep -qs Ready source.log; do
    [ $SECONDS -lt 300 ] || exit 1
    sleep 0.1
done

seq -f '%g value' 1000 | xargs redis-cli -s source.sock MSET >/dev/null
seq 1000 | xargs redis-cli -s source.sock MIGRATE 127.0.0.1 $port '' 0 60000 KEYS
reads=$(grep -cE '"([+OK]|\\[rn])", 1\) += 1$' calls)
echo "reads of one byte: $reads"
[ "$reads" = 5005 ]
