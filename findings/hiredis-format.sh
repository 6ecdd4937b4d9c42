#!/usr/bin/env bash
# hiredis treats quotes in a format literally, and %zu breaks the connection.
#
# Versions: hiredis 0.14.1 and Redis 7.0.15.
# Expected: The format of redisCommand works like printf, or like a redis-cli command line.
# Observed: `SET name "ann lee"` is sent as four arguments and fails with a syntax error. `EXPIRE name %zu` returns NULL
#           with "Invalid format string", and so does every later command on that connection. %lu works.
# Impact:   %zu is the normal format for size_t, and the compiler does not warn. The failure looks like a lost
#           connection.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download libhiredis{0.14,-dev}=0.14.1* redis-{server,tools}=5:7.0.15* lib{atomic1,jemalloc2,lzf1,ssl3}
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"
redis-server --port 0 --unixsocket s --save '' >log &
r() { redis-cli -s "$dir/s" "$@"; }
timeout 60 bash -c 'until redis-cli -s s ping; do sleep 0.1; done' >/dev/null 2>&1

cat >program.c <<'C'
#include <hiredis/hiredis.h>
#include <stdio.h>

static void show(const char *what, redisContext *context, redisReply *reply) {
    if (reply == NULL) printf("%s: NULL, %s\n", what, context->errstr);
    else if (reply->type == REDIS_REPLY_INTEGER) printf("%s: %lld\n", what, reply->integer);
    else printf("%s: %s\n", what, reply->str);
    if (reply != NULL) freeReplyObject(reply);
}

int main(void) {
    redisContext *context = redisConnectUnix("s");
    show("quotes", context, redisCommand(context, "SET name \"ann lee\""));
    show("%s", context, redisCommand(context, "SET name %s", "ann lee"));
    show("%lu", context, redisCommand(context, "EXPIRE name %lu", 60UL));
    show("%zu", context, redisCommand(context, "EXPIRE name %zu", (size_t)60));
    show("afterwards", context, redisCommand(context, "PING"));
    redisFree(context);
    return 0;
}
C
cc -I usr/include program.c -o program -L "$libs" -lhiredis
./program | tee seen
[ "$(cat seen)" = 'quotes: ERR syntax error
%s: OK
%lu: 1
%zu: NULL, Invalid format string
afterwards: NULL, Invalid format string' ]
