#!/bin/sh
#
# Rejects an upgrade or a rollback that would harm the cluster. It runs with the files of the installed revision, and the
# NEXT_ variables describe the other one. It needs a working cluster only if pods would be deleted, so it never blocks a repair.
# shellcheck source=deploy/helm/keyway/scripts/common.sh disable=SC2154
. /etc/keyway/common.sh

reject() {
    echo "Nothing was changed. $*" >&2
    [ "$EVENT" = upgrade ] || echo "Helm leaves a rejected rollback pending, which blocks upgrades. To discard it, run" \
        "\`kubectl --namespace ${domain%%.*} delete secret --selector owner=helm,name=$release,status=pending-rollback\`." >&2
    exit 1
}

# deleted HOST...: prints the hosts that the other revision lacks.
deleted() {
    for host in "$@"; do is_listed "$host" "$NEXT_HOSTS" || echo "$host"; done
}

check_redis_pods() {
    members=$(redis_members) ||
        reject "This would delete Redis pods, and no working node can confirm that they are unused. Run \`keyway-cli status\`."
    for host in "$@"; do
        echo "$members" | of_pod "$host" >/dev/null || continue
        pod=${host%%.*}
        first=${pod%-*}-0.$redis_service
        advice="\`keyway-cli shard remove $host:6379\`"
        if is_listed "$first" "$NEXT_HOSTS"; then
            advice="\`keyway-cli node remove $host:6379 --yes\`"
            echo "$members" | of_pod "$host" | owners >/dev/null && advice="\`keyway-cli failover $first:6379\` and $advice"
        fi
        reject "This would delete the pod $pod, which belongs to the cluster. First run $advice."
    done
}

check_metadata_pods() {
    members=$(meta_members) || reject "This would delete metadata pods, and the service has no leader to confirm that they are unused."
    for host in "$@"; do
        member=$(echo "$members" | grep " $host\$") || continue
        reject "This would delete the pod ${host%%.*}, which belongs to the metadata service." \
            "First run \`keyway-cli meta remove ${member% *}\`."
    done
}

# Old and new pods run side by side, so each must accept the passwords that the other uses.
check_passwords() {
    [ -n "$2" ] || return 0 # Helm does not manage that revision's Secret.
    for used in $1; do
        is_listed "$used" "$2" || reject "That revision has another ${used%:*}, so its pods and the running ones would reject" \
            "each other. Run \`helm upgrade\` with its other values instead."
    done
}

problem=$(sh /etc/keyway/versions.sh check-downgrade 2>&1) || reject "$problem"
[ "$NEXT_TLS" = "$tls" ] ||
    reject "Pods with TLS cannot communicate with pods without it. To change tls.enabled, restore a backup into a new release."
if [ "$EVENT" = rollback ]; then
    [ "$NEXT_STORAGE" = "$storage" ] ||
        reject "That revision has other volume sizes, and volumes cannot shrink. Run \`helm upgrade\` with its other values instead."
    check_passwords "$NEXT_PASSWORDS_USED" "$passwords_accepted"
    check_passwords "$passwords_used" "$NEXT_PASSWORDS_ACCEPTED"
fi

# shellcheck disable=SC2086  # one argument for each host
{
    hosts=$(deleted $meta_hosts)
    [ -z "$hosts" ] || check_metadata_pods $hosts

    hosts=$(deleted $redis_hosts)
    [ -n "$hosts" ] || exit 0
    check_redis_pods $hosts
    # The setup Job may be about to add these nodes. Keep it from doing so until Helm has deleted them.
    for host in $hosts; do
        own_line "$host" >/dev/null && redis "$host" CLIENT PAUSE 60000 ALL >/dev/null
    done
    check_redis_pods $hosts
}
