#!/bin/sh
#
# Brings the cluster in line with the chart. It only adds, so it is safe to repeat or interrupt. It fails if the cluster
# has members that the chart lacks.
# shellcheck source=deploy/helm/keyway/scripts/common.sh disable=SC2086,SC2154
. /etc/keyway/common.sh

stop() {
    echo "$*" >&2
    exit 1
}

create() {
    primaries=
    for shard in $shards; do
        own_line "${shard%%,*}" >/dev/null && keys=$(redis "${shard%%,*}" DBSIZE | grep -x '[0-9][0-9]*') || return
        [ "$keys" = 0 ] ||
            stop "The Redis nodes have data, but the metadata service is empty. Restore it from a backup, or run" \
                "\`keyway-cli attach\` to continue without its users, key families and locks."
        primaries="$primaries ${shard%%,*}:6379"
    done
    keyway-cli create $primaries
}

check_metadata_members() {
    members=$(meta_members | sed 's/.* //')
    for host in $members; do
        is_listed "$host" "$meta_hosts" ||
            stop "The chart has no pod for metadata node $host. Raise meta.replicas, or run \`keyway-cli meta remove\`."
    done
    for host in $meta_hosts; do
        is_listed "$host" "$members" && continue
        echo "Waiting for $host to join the metadata service. If it has been removed before, delete its pod and its claim."
        return 1
    done
}

check_redis_members() {
    members=$(redis_members) || return
    for host in $redis_hosts; do members=$(echo "$members" | grep -v ",${host}[ ,]"); done
    [ -z "$members" ] || stop "The chart has no pods for the following Redis nodes, so their slots or copies may be unavailable." \
        "Raise shards.count or shards.replicas to bring them back, or remove them with keyway-cli.
$members"
}

# complete_shard HOST...: adds the shard if it is new, and makes its empty nodes replicas. Any node may be the primary.
complete_shard() {
    members=$(redis_members) || return
    serving=$(keyway-cli shard list --json) || return
    owner='' spare='' replicas=''
    for host in "$@"; do
        line=$(own_line "$host") || { echo "Waiting for $host to start." && return 1; }
        if echo "$members" | of_pod "$host" | grep -qv "^${line%% *}"; then
            echo "Waiting for $host, which has lost its volume, to rejoin its shard."
            return 1
        fi
        case $line:$serving in
            *\"primary\":\ \""${line%% *}"*) owner=${line%% *} ;;
            *myself,slave*) replicas="$replicas $host:6379" ;;
            *) spare="$spare $host:6379" ;;
        esac
    done
    if [ -n "$owner" ]; then
        for node in $spare; do keyway-cli node add "$node" --replica-of "$owner" || return; done
    elif [ -n "$spare" ]; then
        # The replicas join before the first slot arrives.
        # shellcheck disable=SC2046
        keyway-cli shard add $(echo $spare $replicas | sed 's/ / --replica /g') --yes
    else
        echo "The shard of $1 has no primary. Run \`keyway-cli status\` for the reason."
        return 1
    fi
}

# Prometheus gets a user that can only read the metrics. A client certificate's Secret need not name its CA.
create_metrics_user() {
    options=
    if [ -d /run/keyway-tls/clients ]; then
        options='--tls --cacert /run/keyway-tls/clients/ca.crt'
        [ -e /run/keyway-tls/clients/ca.crt ] || options='--tls --insecure'
    fi
    hash=$(printf %s "$KEYWAY_METRICS_PASSWORD" | sha256sum)
    [ -z "${KEYWAY_REQUIREPASS:-}" ] || export REDISCLI_AUTH="$KEYWAY_REQUIREPASS"
    timeout 10 redis-cli -e $options -u "redis://$proxy_service" ACL SETUSER prometheus reset on "#${hash%% *}" +info
}

reconcile() {
    check_metadata_members || return
    if ! listing=$(keyway-cli shard list 2>&1); then
        case $listing:$shards in
            *"no cluster is attached"*:) keyway-cli attach $external_nodes || return ;;
            *"no cluster is attached"*) create || return ;;
            *) echo "$listing" && return 1 ;;
        esac
    fi
    [ -z "$shards" ] || check_redis_members || return
    for shard in $shards; do
        # shellcheck disable=SC2046  # one argument for each host
        complete_shard $(echo "$shard" | tr , ' ') || return
    done
    [ "$monitored" = false ] || create_metrics_user
}

# The pods start in any order, and their names take a moment to resolve.
until reconcile; do sleep 2; done
echo "The cluster is set up."
