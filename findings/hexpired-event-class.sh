#!/usr/bin/env bash
# Redis and Valkey put the expiration of a hash field in different classes of keyspace events.
#
# Versions: Valkey 9.1.0 and Redis 8.8.0.
# Expected: One value of notify-keyspace-events gives the same events on both servers.
# Observed: Redis sends "hexpired" with the hash events (h), and Valkey with the expirations of keys (x).
# Impact:   On Valkey, an event of class x does not mean that its key is gone.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

cli() { redis/bin/redis-cli -s "$product.sock" "$@" 2>&1; }
until_prints() { until "${@:2}" | grep -qx -- "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }

seen=
for product in redis valkey; do
    "$product/bin/$product-server" --port 0 --unixsocket "$product.sock" --save '' >"$product.log" &
    until_prints PONG cli PING
    redis/bin/redis-cli -s "$product.sock" SUBSCRIBE __keyevent@0__:hexpired end >"$product.events" 2>&1 &
    until_prints 1 cli PUBSUB NUMSUB end
    for class in h x; do
        cli CONFIG SET notify-keyspace-events "E$class" >/dev/null
        cli HSET "class-$class" stays 1 expires 1 >/dev/null
        cli HPEXPIRE "class-$class" 50 FIELDS 1 expires >/dev/null
        until_prints 1 cli HLEN "class-$class"
    done
    cli PUBLISH end finished >/dev/null
    until_prints finished cat "$product.events"
    seen+=" $product: $(grep class- "$product.events" | xargs)"
done
echo "hexpired was sent by$seen"
[ "$seen" = " redis: class-h valkey: class-x" ]
