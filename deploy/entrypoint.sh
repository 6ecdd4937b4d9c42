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
    password=$(quote "${KEYWAY_CLUSTER_PASSWORD:-}")
    login="requirepass $password"
    if [ -n "${KEYWAY_CLUSTER_PASSWORD_ALSO:-}" ]; then
        login="user default on ~* &* +@all $(quote ">$KEYWAY_CLUSTER_PASSWORD") $(quote ">$KEYWAY_CLUSTER_PASSWORD_ALSO")"
    fi
    # Servers before 8.2 lack this setting, or can crash with it. Redis 8.8 accepts it only at startup.
    slot_stats=
    if redis-server --version | grep -Eq ' v=(8\.([2-9]|1[0-9])|9|[1-9][0-9])'; then slot_stats='cluster-slot-stats-enabled yes'; fi
    exec redis-server - "$@" <<CONF
cluster-enabled yes
$slot_stats
cluster-require-full-coverage no
cluster-allow-replica-migration no
loadmodule /usr/lib/keyway/keyway.so
appendonly yes
save ""
$login
masterauth $password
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
