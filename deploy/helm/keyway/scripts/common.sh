# shellcheck shell=sh
# shellcheck disable=SC2086,SC2154  # release.sh defines lists of words
#
# What the other scripts share. Every pod has these files, and the configuration of keyway-cli, in /etc/keyway.
#
# A Redis node announces its pod's DNS name. CLUSTER NODES therefore shows the pod of every member, even one that is down.
set -uf
# shellcheck source=/dev/null
. /etc/keyway/release.sh

# redis HOST COMMAND...
redis() { REDISCLI_AUTH=$KEYWAY_CLUSTER_PASSWORD query 6379 --user keyway -h "$@"; }

# meta HOST COMMAND...
meta() { REDISCLI_AUTH=$KEYWAY_META_SECRET query 7380 -h "$@"; }

query() {
    port=$1 && shift
    timeout 2 redis-cli $tls_options -p "$port" "$@" 2>/dev/null | tr -d '\r'
}

# of_pod HOST: keeps the lines of CLUSTER NODES that belong to that pod, and fails if there are none.
of_pod() { grep ",$1[ ,]"; }

# own_line HOST: prints the pod's line of its own CLUSTER NODES. Fails if the name still leads to another pod's address.
own_line() { redis "$1" CLUSTER NODES | grep myself | of_pod "$1"; }

# Keeps the lines of CLUSTER NODES whose nodes own slots.
owners() { grep 'connected [0-9]'; }

# Prints CLUSTER NODES as a working member of the cluster sees it, or fails.
redis_members() {
    for member in $redis_hosts; do
        redis "$member" CLUSTER INFO | grep -qx cluster_state:ok && redis "$member" CLUSTER NODES | grep -v handshake && return
    done
    return 1
}

# Prints the ID and the host of each member of the metadata service. Fails if it has no leader or does not reply.
meta_members() {
    list=$(keyway-cli meta list 2>/dev/null) && [ "${list%no leader*}" = "$list" ] &&
        keyway-cli meta list --json | grep -o '"id": [0-9]*, "address": "[^:]*' | sed 's/"id": //; s/, "address": "/ /' | grep .
}

# is_listed WORD LIST
is_listed() { printf '%s\n' $2 | grep -qxF -- "$1"; }

# A StatefulSet updates a pod even while those with lower ordinals are down, so a preStop hook waits for them. This
# succeeds until the hook has run for handoverSeconds, or `helm uninstall` has deleted the given Service.
may_delay_stop() {
    : "${deadline:=$(($(date +%s) + handover_seconds))}"
    [ "$(date +%s)" -lt "$deadline" ] && getent hosts "$1" >/dev/null
}

# in_background COMMAND...: runs a command as a child of PID 1, because the server that replaces this shell would not reap it.
in_background() { ("$@" &); }

# on_new_certificate COMMAND...: runs the command whenever the kubelet has updated a TLS Secret.
on_new_certificate() {
    set +f
    loaded=
    while current=$(cat /run/keyway-tls/*/*.crt 2>/dev/null); do
        if [ -z "$loaded" ] || [ "$current" = "$loaded" ] || "$@"; then loaded=$current; fi
        sleep 10
    done
}
