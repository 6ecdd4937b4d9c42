#!/usr/bin/env bash
# Function names are case-insensitive, but library names are not.
#
# Versions: Redis 7.0.15.
# Expected: `Charge` and `charge` are different functions, as they are in Lua.
# Observed: The libraries `Shop` and `shop` can coexist. FCALL accepts a function name in any case, and loading a second
#           spelling fails with "Function charge already exists".
# Impact:   Libraries from different teams can conflict, and a case-sensitive map of function names disagrees with the
#           server.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

library() { printf "#!lua name=%s\nredis.register_function('%s', function() return 'from %s' end)" "$1" "$2" "$1"; }
r function load "$(library Shop Charge)" >/dev/null
same_library_name=$(r function load "$(library shop refund)")
any_case=$(r fcall CHARGE 0)
clash=$(r function load "$(library bank charge)" 2>&1 || true)
printf '%s\n' "$same_library_name" "$any_case" "$clash"
[ "$same_library_name" = shop ] && [ "$any_case" = 'from Shop' ] && [[ $clash == *'Function charge already exists'* ]]
