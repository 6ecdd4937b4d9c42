#!/bin/sh
#
# The command and the preStop hook of a metadata pod: meta.sh run|hand-over
#
# A pod with an empty volume joins the service under a new ID, and removes its predecessor. Only the first pod creates a
# service, and only once all others have confirmed that they do not belong to one.
# shellcheck source=deploy/helm/keyway/scripts/common.sh disable=SC2154
. /etc/keyway/common.sh
host=$POD_NAME.$domain
identity=/data/identity.conf

others_are_empty() {
    for other in $meta_hosts; do
        [ "$other" = "$host" ] || meta "$other" INFO raft | grep -qx members:0 || return
    done
}

choose_identity() {
    while [ "$host" = "${meta_hosts%% *}" ] && ! meta_members >/dev/null; do
        others_are_empty && printf 'id 1\npeers 1=%s:7380\n' "$host" && return
        echo "The volume is empty. Waiting until the other metadata pods have a leader, or are all empty too." >&2
        sleep 2
    done
    # An ID can never be reused, so it consists of the time and the pod's ordinal.
    touch /data/joining
    printf 'id %s%s\njoin yes\n' "$(date +%s)" "${POD_NAME##*-}"
}

try_to_join() {
    members=$(meta_members) || return
    predecessor=$(echo "$members" | grep " $host\$" | grep -v "^$id ")
    [ -z "$predecessor" ] || keyway-cli meta remove "${predecessor% *}" >/dev/null || return
    keyway-cli meta list --json | grep -q "\"id\": $id, [^}]*\"voter\": true" || keyway-cli meta add "$id" "$host:7380" >/dev/null
}

join() {
    id=$(sed -n 's/^id //p' $identity)
    until try_to_join; do sleep 2; done
    rm /data/joining
}

run() {
    if [ ! -e $identity ]; then
        choose_identity >$identity.new && sync $identity.new && mv $identity.new $identity || exit
    fi
    [ ! -e /data/joining ] || in_background join
    in_background on_new_certificate kill -HUP $$
    exec keyway-meta /etc/keyway/meta.conf --announce "$host"
}

# Succeeds if the service has a leader, but would lose its majority without this node. The node hands over leadership itself.
is_needed() {
    list=$(keyway-cli meta list --json | tr '}' '\n' | grep '"voter": true') && echo "$list" | grep -q '"role": "leader"' || return
    voters=$(echo "$list" | wc -l)
    others=$(echo "$list" | grep -vF "\"$host:" | grep -c '"answers": true')
    [ "$voters" -gt 2 ] && [ $((2 * others)) -le "$voters" ]
}

case $1 in
    run) run ;;
    hand-over) while may_delay_stop "$host" && is_needed; do sleep 1; done ;;
esac
