#!/usr/bin/env bash
# MIGRATE reads the replies of its target with one system call for each byte
#
# Redis 7.4.7. With KEYS it sends all keys in a few writes, as its documentation promises. But each "+OK" that comes back costs
# five calls of read(), while the server serves nobody: 1,000 small keys made 5,005 of them (five are for SELECT).
# So larger batches do not make small keys much cheaper.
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
