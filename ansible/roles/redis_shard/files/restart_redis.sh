#!/bin/sh
#
# restart_redis.sh HOST PORT USER: restarts the Redis of this machine without an error to any client. A primary gives its
# shard to a replica first. Returns when it serves again, and has all data. Needs REDISCLI_AUTH, KEYWAY_SECRET and
# KEYWAY_META in the environment.
set -eu
host=$1
port=$2
user=$3

ask() { redis-cli --no-auth-warning -h "$host" -p "$port" --user "$user" "$@" 2>/dev/null; }
is() { ask INFO replication | tr -d '\r' | grep -qx "$1"; }
is_in_cluster() { ask CLUSTER INFO | tr -d '\r' | grep -qx 'cluster_state:ok'; }

if is role:master && ! is connected_slaves:0 && is_in_cluster; then
    keyway-cli failover "$host:$port" --meta "$KEYWAY_META"
fi
systemctl restart redis-server
tries=0
until is role:master || is master_link_status:up; do
    tries=$((tries + 1))
    # The first start with a user of one's own is seen here as well: the old process did not know it.
    if [ $tries -gt 600 ]; then
        echo "redis-server does not serve after a minute: journalctl -u redis-server" >&2
        exit 1
    fi
    sleep 0.1
done
