#!/bin/sh
#
# The readiness probe and the preStop hook of a Redis pod: node.sh ready|hand-over
set -eu

# reports PATTERN COMMAND...: succeeds if a line of the local node's reply matches the pattern.
reports() {
    pattern=$1
    shift
    timeout 2 redis-cli "$@" | tr -d '\r' | grep -Eqx "$pattern"
}

# A rolling update continues when this succeeds, so a replica must be in sync. A new node waits for the setup Job.
ready() {
    reports 'cluster_state:ok|cluster_known_nodes:1' CLUSTER INFO && reports 'role:master|master_link_status:up' INFO replication
}

# Promotes a replica with a planned failover, which loses no writes. Only one failover runs at a time, so this retries.
hand_over() {
    deadline=$(($(date +%s) + 30))
    while reports 'connected_slaves:[1-9][0-9]*' INFO replication && reports role:master INFO replication; do
        keyway-cli failover "$(redis-cli CLUSTER MYID)" --meta "$(cat "${0%/*}/meta-nodes")" && return
        [ "$(date +%s)" -lt "$deadline" ] || return
        sleep 1
    done
}

case $1 in
    ready) ready ;;
    hand-over) hand_over ;;
esac
