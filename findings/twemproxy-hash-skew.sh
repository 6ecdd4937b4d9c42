#!/usr/bin/env bash
# twemproxy with crc32 and ketama sends every key to one server.
#
# Versions: twemproxy (nutcracker) 0.5.0 and Redis 7.0.15, with four servers of equal weight.
# Expected: The keys user:1 to user:1000 are spread evenly.
# Observed: All 1,000 go to one server, because this crc32 has 15 bits and the ring has 32. The default hash, fnv1a_64,
#           also sends user:1 to user:9 to one server. murmur spreads them.
# Impact:   Choosing crc32 to match another client leaves the other servers empty, without a warning.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download nutcracker=0.5.0+dfsg-2 libyaml-0-2 redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
port=$((10000 + RANDOM % 20000))
while (: <"/dev/tcp/127.0.0.1/$port" || : <"/dev/tcp/127.0.0.1/$((port + 1))") 2>/dev/null; do port=$((port + 2)); done
for i in 1 2 3 4; do
    redis-server --port 0 --unixsocket "s$i" --save '' >"log$i" &
    timeout 60 bash -c "until redis-cli -s s$i ping; do sleep 0.1; done" >/dev/null 2>&1
done
spread() { # HASH DISTRIBUTION KEYS: prints the number of keys on each server
    {
        printf 'pool:\n  listen: %s/proxy\n  hash: %s\n  distribution: %s\n  redis: true\n  servers:\n' "$dir" "$1" "$2"
        for i in 1 2 3 4; do
            echo "   - $dir/s$i:1 server$i"
            redis-cli -s "s$i" flushall >/dev/null
        done
    } >conf.yml
    usr/sbin/nutcracker -c conf.yml -s "$port" -o proxy.log &
    local proxy=$!
    timeout 60 bash -c 'until redis-cli -s proxy ping | grep PONG; do sleep 0.1; done' >/dev/null 2>&1
    for ((k = 1; k <= $3; k++)); do echo "set user:$k x"; done | redis-cli -s proxy >/dev/null
    kill "$proxy"
    wait "$proxy" || true
    for i in 1 2 3 4; do redis-cli -s "s$i" dbsize; done | sort -n | tr '\n' ' '
}
crc32=$(spread crc32 ketama 1000)
modula=$(spread crc32 modula 1000)
murmur=$(spread murmur ketama 1000)
fnv=$(spread fnv1a_64 ketama 9)
printf '%s\n' "crc32, ketama: $crc32" "crc32, modula: $modula" "murmur, ketama: $murmur" "fnv1a_64, ketama, 9 keys: $fnv"
[ "$crc32" = '0 0 0 1000 ' ] && [ "$fnv" = '0 0 0 9 ' ] && [ "${modula%% *}" -gt 200 ] && [ "${murmur%% *}" -gt 100 ]
