#!/bin/sh
#
# The entry point of the image. It adds two commands, and runs any other command as it is:
#
#   demo [OPTION ...]               Run a whole cluster in this container, with the options of `keyway-cli local up`
#   redis-node [FILE] [OPTION ...]  Run a Redis Cluster node with the Keyway module, with the options of redis-server
set -eu

demo() {
    dir=.keyway/local
    trap 'keyway-cli local down; exit $?' TERM INT
    trap '' HUP
    # A published port's clients do not come from a loopback address.
    export KEYWAY_PROTECTED_MODE="${KEYWAY_PROTECTED_MODE:-no}"
    keyway-cli local up --bind "${KEYWAY_BIND:-127.0.0.1}" --port "${KEYWAY_PORT:-7379}" "$@"
    # The processes append to files. Relay their new lines for as long as the proxy runs.
    find "$dir" -name '*.log' -exec tail -q -n 0 -F --pid "$(cat "$dir/proxy.pid")" {} + &
    wait $! || true
    echo "The proxy exited, so the demo cluster is stopping."
    keyway-cli local down
    exit 1
}

# Prints its argument as a quoted value for redis.conf.
quote() {
    printf '"%s"' "$(printf %s "$1" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')"
}

# The settings go through standard input, which keeps the password out of the process list and off the disk.
redis_node() {
    include=
    case ${1:--} in
        -*) ;;
        *) include="include $(quote "$1")" && shift ;;
    esac
    settings=$(keyway-cli node config --module /usr/lib/keyway/keyway.so)
    exec redis-server - "$@" <<CONF
$settings
$include
CONF
}

[ $# -gt 0 ] || set -- demo
case $1 in
    demo) shift && demo "$@" ;;
    --help | -h) sed -n '3,6s/^# \{0,1\}//p' "$0" ;;
    -*) demo "$@" ;;
    redis-node) shift && redis_node "$@" ;;
    *) exec "$@" ;;
esac
