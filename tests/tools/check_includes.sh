#!/usr/bin/env bash
#
# Prints every include that points the wrong way. The rooms of the house, the lowest first, are the table below: a room is
# a folder or one module, and uses itself and the rooms of the lines above it; rooms of one line do not know each other.
# cli is the exception: it has its own list. Exit code 1 when an include breaks this, or a room that is named here is gone.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

rooms='
base module
base/tls
base/net base/metrics
base/http
cluster
cluster/catalog cluster/topology base/status
cluster/names
cluster/acl
cluster/failover cluster/moves
cluster/txn
lua
raft/state
raft/store
raft/client raft/leader raft/settings
raft/api
raft
proxy/settings
proxy/thread
proxy/upstream
proxy/request
proxy/txn
proxy/session
proxy/pubsub proxy/tracking proxy/meta
proxy/names proxy/users
proxy/commands proxy/status
proxy
'
cli='base base/tls base/net cluster cluster/catalog cluster/topology cluster/names cluster/failover cluster/moves lua'

for room in $rooms; do
    [ -d "$room" ] || [ -f "$room.h" ] || {
        echo "tests/tools/check_includes.sh names a room that is no more: $room"
        exit 1
    }
done

grep -rnE --include='*.[ch]' --include='*.inc' '^[[:space:]]*#[[:space:]]*include[[:space:]]*"' \
    base cluster lua raft proxy cli module | awk -v rooms="$rooms" -v cli="$cli" '
# The innermost room that a path lies in.
function room_of(path) {
    sub(/\.[a-z]+$/, "", path)
    while (path != "" && !(path in row)) if (!sub(/\/[^\/]*$/, "", path)) path = ""
    return path
}
BEGIN {
    count = split(rooms, lines, "\n")
    for (i = 1; i <= count; i++) {
        n = split(lines[i], names, " ")
        for (j = 1; j <= n; j++) row[names[j]] = i
    }
    row["cli"] = count + 1
    n = split(cli, names, " ")
    for (j = 1; j <= n; j++) for_cli[names[j]] = 1
}
{
    split($0, at, ":")
    from = room_of(at[1])
    match($0, /"[^"]*"/)
    name = substr($0, RSTART + 1, RLENGTH - 2)
    to = room_of(name)
    if (name !~ /\//) bad = "is not named from the top of the tree"
    else if (from == to) bad = ""
    else if (to == "module") bad = "only the server loads the module"
    else if (from == "cli") bad = (to in for_cli) ? "" : "cli may not use " to
    else bad = (to in row) && row[to] < row[from] ? "" : from " may not use " to
    if (bad != "") { print at[1] ":" at[2] ": \"" name "\": " bad; found++ }
}
END {
    if (found) exit 1
    print "Every include points the right way."
}'
