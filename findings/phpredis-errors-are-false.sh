#!/usr/bin/env bash
# phpredis throws for some server errors and returns false for others.
#
# Versions: phpredis 5.3.7, PHP 8.2 and Redis 7.0.15.
# Expected: Either every server error throws an exception, or none does.
# Observed: OOM throws. GET on a list, INCR on a non-numeric string and a failing script all return false, as GET does
#           for a missing key. Only getLastError() shows the error, and it keeps the text until the next one.
# Impact:   Code that catches RedisException misses these errors. A broken counter or lock script looks like a missing
#           key.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
php=$(apt-get -s install --no-install-recommends php8.2-cli php8.2-redis | awk '/^Inst/ { print $2 }')
# shellcheck disable=SC2086  # a list of packages
apt-get -qq -o APT::Sandbox::User=root download $php php8.2-redis=5.3.7* redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >test.php <<'PHP'
<?php
$redis = new Redis();
$redis->connect($argv[1]);
$redis->rPush('list', 'a');
$redis->set('name', 'ann');
$seen = [
    'GET of nothing' => $redis->get('nothing'),
    'GET of a list' => $redis->get('list'),
    'INCR of a text' => $redis->incr('name'),
    'a script that fails' => $redis->eval('return redis.call("GET")'),
];
foreach ($seen as $what => $answer) echo $what, ': ', var_export($answer, true), "\n";
$redis->config('SET', 'maxmemory', '1');
try {
    $redis->set('name', 'bob');
} catch (RedisException $e) {
    echo 'SET without memory throws: ', $e->getMessage(), "\n";
}
PHP
extensions=$(echo "$dir"/usr/lib/php/20*)
[ -d "$extensions" ] || extensions=$(php8.2 -n -r 'echo PHP_EXTENSION_DIR;')
php8.2 -n -d extension_dir="$extensions" -d extension=igbinary -d extension=redis test.php "$dir/s" | tee seen
[ "$(grep -c ': false$' seen)" = 4 ] && grep -q 'throws: OOM' seen
