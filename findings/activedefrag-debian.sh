#!/usr/bin/env bash
# Debian's Redis cannot use active defragmentation.
#
# Versions: Redis 7.0.15 and jemalloc 5.3.0 from Debian 12. Valkey 8.0.1 from backports behaves the same way.
# Expected: INFO reports mem_allocator:jemalloc, so `activedefrag yes` should work.
# Observed: CONFIG SET fails with an error that asks for a modified jemalloc. Debian links its own unmodified build.
#           With the directive in the configuration file, the server does not start.
# Impact:   Only a restart reduces fragmentation, which affects memory sizing for long-running caches.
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

allocator=$(r info memory | grep mem_allocator)
answer=$(r config set activedefrag yes 2>&1 || true)
printf '%s\n' "$allocator" "$answer"
[[ $allocator == *jemalloc* && $answer == *'requires a Redis server compiled with a modified Jemalloc'* ]]
code=0
redis-server --port 0 --unixsocket other --activedefrag yes >start 2>&1 || code=$?
echo "started with it: exit $code"
[ "$code" = 1 ]
