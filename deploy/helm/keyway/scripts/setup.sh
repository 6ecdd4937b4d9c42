#!/bin/sh
#
# Brings the cluster in line with the chart. It only adds, so it is safe to repeat or interrupt.
#
#   setup.sh META_NODES create SHARD...   Each SHARD lists the HOST:PORT of its nodes, separated by spaces
#   setup.sh META_NODES attach NODE...
set -uf
meta=$1 mode=$2
shift 2
export REDISCLI_AUTH="${KEYWAY_CLUSTER_PASSWORD:-}"

cli() { keyway-cli "$@" --meta "$meta"; }

# redis HOST:PORT COMMAND...
redis() {
    address=$1
    shift
    timeout 5 redis-cli -e -h "${address%:*}" -p "${address##*:}" "$@"
}

# Prints the node's own line of CLUSTER NODES, or fails.
own_line() { redis "$1" CLUSTER NODES | grep myself; }

create() {
    primaries=
    for shard in "$@"; do
        keys=$(redis "${shard%% *}" DBSIZE) || return
        if [ "$keys" != 0 ]; then
            echo "The Redis nodes have data, but the metadata service is empty. Restore it from a backup, or run" \
                "\`keyway-cli attach\` to continue without its users, key families and locks." >&2
            exit 1
        fi
        primaries="$primaries ${shard%% *}"
    done
    # shellcheck disable=SC2086  # one argument for each address
    cli create $primaries
}

# Adds the shard if none of its nodes owns slots, and makes its other nodes replicas. Any node may be the primary.
complete_shard() {
    owner='' spare='' replica=''
    for node in $1; do
        line=$(own_line "$node") || return
        case $line in
            *slave*) replica=$node ;;
            *connected\ [0-9]*) owner=${line%% *} ;;
            *) spare="$spare $node" ;;
        esac
    done
    if [ -n "$spare" ] && [ -n "$replica" ] && [ -z "$owner" ]; then
        echo "The shard of $replica has no primary. Run \`keyway-cli status\` for the reason." >&2
        return 1
    fi
    for node in $spare; do
        if [ -n "$owner" ]; then
            cli node add "$node" --replica-of "$owner" || return
        else
            cli shard add "$node" --yes || return
            owner=$node
        fi
    done
}

reconcile() {
    if ! listing=$(cli shard list 2>&1); then
        case $listing:$mode in
            *"no cluster is attached"*:create) create "$@" || return ;;
            *"no cluster is attached"*:attach) cli attach "$@" || return ;;
            *) echo "$listing" >&2 && return 1 ;;
        esac
    fi
    [ "$mode" = create ] || return 0
    for shard in "$@"; do complete_shard "$shard" || return; done
}

# The pods start in any order, and their names take a moment to resolve.
until reconcile "$@"; do
    echo "Trying again in 2 seconds."
    sleep 2
done
echo "The cluster is set up."
