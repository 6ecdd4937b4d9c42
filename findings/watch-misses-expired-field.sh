#!/usr/bin/env bash
# WATCH notices a key that has expired, but not a hash field that the server has yet to delete.
#
# Versions: Redis 8.8.0 and Valkey 9.1.0.
# Expected: EXEC returns nil if a field of a watched hash has expired, as it does for a watched key.
# Observed: EXEC runs. HINCRBY creates the field again, without a TTL.
# Impact:   A rate limiter that uses WATCH and field TTLs can deny its user forever. A script is safe.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

cli() { redis/bin/redis-cli -s "$product.sock" "$@" 2>&1; }
# increment_late KEY COMMAND: watches the key until after its expiry time, and prints the reply to EXEC.
increment_late() { printf '%s\n' "WATCH $1" 'DEBUG SLEEP 1.1' MULTI "$2" EXEC | cli --no-raw | grep -v '^([0-9.]*s)$' | tail -n 1; }

for product in redis valkey; do
    "$product/bin/$product-server" --port 0 --unixsocket "$product.sock" --save '' --enable-debug-command yes >"$product.log" &
    until [ "$(cli PING)" = PONG ]; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done
    cli DEBUG SET-ACTIVE-EXPIRE 0 >/dev/null # widens the time between two of the server's sweeps
    cli SET counter 5 PX 1000 >/dev/null
    seen="key: $(increment_late counter 'INCR counter')"
    cli HSETEX counters PX 1000 FIELDS 1 api 5 >/dev/null
    seen+=", field: $(increment_late counters 'HINCRBY counters api 1'), TTL $(cli HPTTL counters FIELDS 1 api)"
    echo "$product: $seen"
    [ "$seen" = "key: (nil), field: 1) (integer) 1, TTL -1" ]
done
