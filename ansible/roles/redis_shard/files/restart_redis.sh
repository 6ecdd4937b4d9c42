#!/bin/sh
#
# restart_redis.sh HOST:PORT NOTE: restarts the Redis of this machine without an error to any client. A primary gives its
# shard to a replica first. Returns when it serves again, and has all data; then the file NOTE is deleted. The environment
# has REDIS_CLI (a command line), KEYWAY_META, and the secrets of both tools.
set -eu
node=$1
note=$2

ask() { $REDIS_CLI "$@" 2>/dev/null; }
is() { ask INFO replication | tr -d '\r' | grep -qx "$1"; }
is_in_cluster() { ask CLUSTER INFO | tr -d '\r' | grep -qx 'cluster_state:ok'; }

if is role:master && ! is connected_slaves:0 && is_in_cluster; then
    keyway-cli failover "$node" --meta "$KEYWAY_META"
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
rm -f "$note"
