#!/usr/bin/env bash
# In Redis 7.4, a script cannot read a key in a migrating slot right after it uses another slot.
#
# Versions: Redis 7.4.7. Redis 7.0.15 and 8.8.0, and Valkey 8.0 and 9.1, return the value.
# Expected: A script without flags can read any key that is still on its node, including one in a MIGRATING slot.
# Observed: Directly after a command in another slot, GET fails with "Script attempted to access a non local key in a
#           cluster node". It succeeds if a PING runs in between.
# Impact:   Scripts that use several slots of one node fail during a migration.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/env" -c conda-forge redis-server=7.4.7 >/dev/null
PATH="$dir/env/bin:$PATH"

free() { # prints an unused port
    local port=$((10000 + RANDOM % 20000))
    while (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do port=$((port + 1)); done
    echo "$port"
}
declare -A port bus
for node in old new; do
    port[$node]=$(free) bus[$node]=$(free)
    mkdir $node
    (cd $node && exec redis-server --port "${port[$node]}" --cluster-port "${bus[$node]}" --cluster-enabled yes --save '' \
        --cluster-require-full-coverage no >log) &
done
on() { redis-cli -p "${port[$1]}" "${@:2}"; }
until_true() { timeout 30 bash -c "until $1; do sleep 0.1; done" >/dev/null 2>&1; }
export PATH
until_true "redis-cli -p ${port[old]} ping && redis-cli -p ${port[new]} ping"
on old cluster addslotsrange 0 16383 >/dev/null
on new cluster meet 127.0.0.1 "${port[old]}" "${bus[old]}" >/dev/null
until_true "redis-cli -p ${port[new]} cluster nodes | grep -q ' 0-16383'"
until_true "redis-cli -p ${port[old]} cluster info | grep -q cluster_state:ok"
until_true "redis-cli -p ${port[old]} cluster nodes | grep -q $(on new cluster myid)"

on old set stays 1 >/dev/null
on old set moves 2 >/dev/null
on old cluster setslot "$(on old cluster keyslot moves)" migrating "$(on new cluster myid)" >/dev/null
get_after() { on old eval "$1 return redis.call('GET', 'moves')" 0 2>&1 || true; }
alone=$(get_after "")
behind=$(get_after "redis.call('GET', 'stays')")
pinged=$(get_after "redis.call('GET', 'stays') redis.call('PING')")
printf 'alone: %s\nbehind another slot: %s\nwith PING between: %s\n' "$alone" "$behind" "$pinged"
[ "$alone" = 2 ] && [[ $behind == *'non local key'* ]] && [ "$pinged" = 2 ]
