#!/bin/sh
#
# Keeps the versions in order: versions.sh wait|check-migrations|check-modules|check-downgrade
#
# Helm updates all workloads at once, but a proxy rejects an older module or metadata node. Without `wait`, the new
# proxies would replace the old ones within seconds, and fail every command until the last shard has restarted.
#
# The hook of an upgrade has the files of the installed revision, so its command includes this file. That may be a
# revision of the previous release, whose common.sh and release.sh must then suffice.
# shellcheck source=deploy/helm/keyway/scripts/common.sh disable=SC2086,SC2154
. /etc/keyway/common.sh

# These follow base/version.h and base/module_version.h.
interface=1
module_version=17
# The last release with a lower interface, and the highest format level that it reads.
previous_release=0.2
previous_format_level=1

has_previous_image() { keyway-cli --version | grep -qF " $previous_release."; }

# module_age HOST:PORT: prints "current" or "older". Prints nothing if the node has no module, or does not reply.
module_age() {
    # Only the previous release's module requires a login for this command.
    case $(query "${1##*:}" -h "$(echo "${1%:*}" | tr -d '[]')" "KW.VERSION.$module_version" $interface) in
        OK) echo current ;;
        [0-9]* | NOAUTH*) echo older ;;
    esac
}

# metadata_age HOST:PORT: the same for a metadata node.
metadata_age() {
    fields=$(meta "${1%:*}" HELLO)
    echo "$fields" | grep -qx proto || return 0
    number=$(echo "$fields" | sed -n '/^interface$/{n;p}')
    if [ "${number:-0}" -ge $interface ]; then echo current; else echo older; fi
}

# are_upgraded FUNCTION PORT HOST...: a pod that is down must not keep a proxy from starting. But one pod has to reply,
# because the network of a new pod can take a moment to work.
are_upgraded() {
    age_of=$1 pod_port=$2 obstacle="a reply from $3 or another pod of its kind" && shift 2
    for host in "$@"; do
        case $($age_of "$host:$pod_port") in
            current) obstacle= ;;
            older) obstacle="${host%%.*} to be upgraded" && break ;;
        esac
    done
    [ -n "$obstacle" ] || return 0
    echo "Waiting for $obstacle."
    return 1
}

wait_for_other_pods() {
    until are_upgraded metadata_age 7380 $meta_hosts; do sleep 2; done
    until [ -z "$redis_hosts" ] || are_upgraded module_age 6379 $redis_hosts; do sleep 2; done
}

stop() {
    echo "$*" >&2
    exit 1
}

check_migrations() {
    ! keyway-cli ops --json 2>/dev/null | grep -q atomic=yes ||
        stop "A slot migration with --atomic is running, and the new version cannot finish it. Wait for it, or run \`keyway-cli ops cancel\`."
}

# Stops if a Redis node has an older module. The upgrade would not replace it.
check_modules() {
    advice="Upgrade the module on every node of the external cluster first."
    [ -z "$redis_hosts" ] || advice="Remove shards.image from your values, or set it to an image of the new version."
    for host in $meta_hosts; do
        addresses=$(meta "$host" KEYWAY NODES | sed -n '/^address$/{n;p}' | grep .) && break
    done
    for address in $addresses; do
        [ "$(module_age "$address")" != older ] ||
            stop "The Redis node $address would keep the module of $previous_release, which the new proxies reject. $advice"
    done
}

# Stops if the previous release, whose image this hook has, could not take over.
check_downgrade() {
    for host in $meta_hosts; do
        level=$(meta "$host" INFO raft | sed -n 's/^format_level://p')
        [ "${level:-0}" -le $previous_format_level ] ||
            stop "The upgrade is finalized, so $previous_release cannot read the metadata. To return to it, restore an earlier backup into a new release."
    done
    # The registry also lists proxies that have crashed. Those are idle for longer.
    ! keyway-cli proxy list --json 2>/dev/null | grep -oE '"version": [^}]*"idle_ms": [0-9]{1,4},' | grep -qvF "\"$previous_release." ||
        stop "The running proxies would reject the module of $previous_release. Downgrade them first: run \`helm upgrade --wait\`" \
            "with your current values and \`--set proxy.image.tag=TAG\`, where TAG is that of the old image. Then try again."
}

case $1 in
    wait) has_previous_image || wait_for_other_pods ;;
    check-migrations) has_previous_image || check_migrations ;;
    check-modules) has_previous_image || check_modules ;;
    check-downgrade) ! has_previous_image || check_downgrade ;;
esac
