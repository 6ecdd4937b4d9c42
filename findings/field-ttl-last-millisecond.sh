#!/usr/bin/env bash
# In a hash field's last millisecond, Redis returns its value, but HPEXPIRETIME reports that there is no such field.
#
# Version:  Redis 8.8.0.
# Expected: Within one script, HGET and HPEXPIRETIME agree on whether a field exists.
# Observed: HGET returns 5, and HPEXPIRETIME returns -2.
# Impact:   Code that copies a field with its TTL must handle a field that has a value and no expiry time.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null

cli() { redis/bin/redis-cli -s redis.sock "$@" 2>&1; }
redis/bin/redis-server --port 0 --unixsocket redis.sock --save '' >redis.log &
until [ "$(cli PING)" = PONG ]; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done

script="local value = redis.call('HGET', KEYS[1], 'api')
if not value then return redis.call('HSETEX', KEYS[1], 'PX', 2, 'FIELDS', 1, 'api', 5) end
return 'HGET ' .. value .. ', HPEXPIRETIME ' .. redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, 'api')[1]"
seen=$(cli -r 5000 EVAL "$script" 1 counters | grep -- ' -' | sort -u)
echo "$seen"
[ "$seen" = "HGET 5, HPEXPIRETIME -2" ]
