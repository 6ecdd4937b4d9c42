#!/bin/sh
#
# The command, the readiness probe and the preStop hook of a Redis pod: node.sh run|ready|hand-over
# shellcheck source=deploy/helm/keyway/scripts/common.sh disable=SC2154
. /etc/keyway/common.sh
host=$POD_NAME.$redis_service

# A pod that has lost its volume has a new node ID, while the cluster still lists its predecessor. This adds the node to
# the predecessor's shard, and only then removes the predecessor, so that it can resume at any point.
try_to_rejoin() {
    self=$(own_line "$host") && members=$(redis_members) || return
    predecessor=$(echo "$members" | of_pod "$host" | grep -v "^${self%% *}") || return 0
    if ! primary=$(echo "$members" | grep ",${POD_NAME%-*}-[0-9]*\." | owners) || echo "$primary" | of_pod "$host" >/dev/null; then
        echo "This pod has lost its volume. It will rejoin once another pod of its shard is the primary." >&2
        return 1
    fi
    keyway-cli node add "$host:6379" --replica-of "${primary%% *}" && keyway-cli node remove "${predecessor%% *}" --yes
    return 1 # There may be another predecessor.
}

rejoin() { until try_to_rejoin; do sleep 2; done; }

reload_certificate() { redis localhost CONFIG SET tls-cert-file /run/keyway-tls/pods/tls.crt | grep -qx OK; }

run() {
    in_background rejoin
    in_background on_new_certificate reload_certificate
    exec keyway-entrypoint redis-node /etc/keyway/redis.conf --cluster-announce-ip "$POD_IP" --cluster-announce-hostname "$host"
}

# is_in_sync ID: asks the metadata service whether the replica can be promoted.
is_in_sync() {
    for other in $meta_hosts; do
        entry=$(meta "$other" --csv KEYWAY NODES | sed 's/"id",/\n/g' | grep "^\"$1\"") || continue
        echo "$entry" | grep -q '"sync","in-sync"'
        return
    done
    return 1
}

# Updates and evictions count a ready pod as a copy of its shard.
ready() {
    self=$(own_line "$host") || return
    info=$(redis localhost INFO replication keyway)
    case $self:$info in
        *master_link_status:up*) is_in_sync "${self%% *}" ;;
        *connected\ [0-9]*role:master*lease:held* | *connected\ [0-9]*role:master*lease:off*) true ;;
        *) false ;;
    esac
}

# Prints the version of the slot map, and then the version that each proxy uses.
map_versions() { keyway-cli status --json | grep -o '"map_version": [0-9]*' | sed 's/.* //'; }

# Promotes a replica with a planned failover, which loses no writes. If none is in sync yet, the primary keeps serving.
hand_over() {
    is_listed "${POD_NAME%-*}-1.$redis_service" "$redis_hosts" || return 0
    # A node that does not reply may still be the primary.
    while may_delay_stop "$redis_service"; do
        self=$(redis localhost CLUSTER NODES | grep myself) || { sleep 1 && continue; }
        echo "$self" | owners >/dev/null || break
        keyway-cli failover "${self%% *}" && break
        sleep 1
    done
    # A write that a proxy still sent here would have an unknown outcome.
    current=$(map_versions | head -n 1)
    while may_delay_stop "$redis_service" && [ "$(map_versions | sort -n | head -n 1)" -lt "$current" ] 2>/dev/null; do sleep 1; done
}

case $1 in
    run) run ;;
    ready) ready ;;
    hand-over) hand_over ;;
esac
