#!/bin/sh
#
# Usage: restart_redis.sh HOST:PORT SERVICE MARKER LOG
#
# Restarts a local Redis node. If the node is a primary with a replica, fails over first so that clients see no errors.
# Waits until the node is a primary or an in-sync replica, then deletes the file MARKER. The environment must contain
# REDIS_CLI (a shell command that logs in to the node), KEYWAY_META and KEYWAY_CREDENTIALS.
set -eu
node=$1
service=$2
marker=$3
log=$4

redis_query() { eval "$REDIS_CLI" '"$@"' 2>/dev/null; }
is() { redis_query INFO replication | tr -d '\r' | grep -qx "$1"; }
is_in_cluster() { redis_query CLUSTER INFO | tr -d '\r' | grep -qx 'cluster_state:ok'; }
# False if the metadata service does not list the node, as during the first installation.
is_out_of_sync() {
    keyway-cli status --json --meta "$KEYWAY_META" 2>/dev/null | tr '{' '\n' | grep -F "\"$node\"" |
        grep -Eq '"(out-of-sync|joining)"'
}

if is role:master && ! is connected_slaves:0 && is_in_cluster; then
    keyway-cli failover "$node" --meta "$KEYWAY_META"
fi
systemctl restart "$service"
tries=0
until is role:master || { is master_link_status:up && ! is_out_of_sync; }; do
    tries=$((tries + 1))
    # On the first run, this also confirms that the restarted process accepts the new ACL user.
    if [ $tries -gt 600 ]; then
        echo "Redis node $node is not ready 60s after its restart. It may still be loading or synchronizing data." \
            "Check $log, then run the playbook again." >&2
        exit 1
    fi
    sleep 0.1
done
rm -f "$marker"
