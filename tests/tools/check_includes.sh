#!/usr/bin/env bash
#
# Checks that includes point only from higher to lower layers, and that no directories include each other, also within
# one layer. Exits with status 1 otherwise.
#
# Each line of the table is a layer, from the bottom up, and lists directories or top-level modules. An entry may include
# itself and the entries of lower layers, but not the other entries of its own layer.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

layers='
base
base/resp
cluster/slot
cluster/slot_set cluster/locked_slot cluster/stream_peek
cluster/node_list

module/server/api
module/lib
module/server module/parts
module/lease module/batch/protocol
module/batch/node
module/txn/node module/mover
module/txn/step
module/txn/locks module/txn/undo
module/txn/hop
module/txn/emulator
module/txn/program
module/txn/protocol
module/txn/server
module/families module/health module/keyspace module/marks module/migration module/proxies
module/batch/server module/cut
module/filter module/streams
module

base/config
base/tls
base/net base/metrics base/daemon
base/http
base/status
cluster
cluster/catalog
cluster/keyspace
cluster/acl
cluster/topology cluster/family_learning
cluster/nodes
cluster/discovery cluster/proxies
cluster/failover cluster/migration cluster/batch
cluster/txn/wire cluster/txn/shortcuts
cluster/txn/blocking
cluster/txn/program
cluster/txn/state
cluster/txn/steps
cluster/txn/commit
cluster/txn
lua/scripts
lua/registry lua/library
lua/client_scripts
lua/rewrite
raft/pages
raft
meta/state meta/settings
meta/client

cli/lib
cli/connect
cli/command
cli/inspect
cli/manage
cli/local cli/lock cli/doctor cli/assess
cli/import/state
cli/import/servers
cli/import/keys
cli/import/rebuild
cli/import/sync
cli/import/phases
cli/import
cli/backup/log
cli/backup/follow
cli/backup
cli

meta/history/state meta/locks/state
meta/machine
meta/api meta/leader
meta/history meta/maintenance
meta/failover
meta/proxies
meta/locks meta/families meta/hosts
meta/migration meta/topology
meta/status
meta/commands
meta

proxy/settings proxy/order/state
proxy/core
proxy/order
proxy/upstream
proxy/request/scripts
proxy/request/reply
proxy/request/watch proxy/request/blocking
proxy/request/private
proxy/request/durable
proxy/request/route
proxy/request/retry
proxy/request/send proxy/request/receive
proxy/request
proxy/session
proxy/dispatch
proxy/meta
proxy/pubsub proxy/tracking
proxy/txn/runs
proxy/txn/load
proxy/txn/steps proxy/txn/scripts proxy/txn/placement
proxy/txn/queue
proxy/txn/jobs
proxy/txn/blocking
proxy/txn
proxy/batch
proxy/locks proxy/drain
proxy/families proxy/clients
proxy/keyspace proxy/acl
proxy/scripting
proxy/commands
proxy/multi proxy/admin proxy/restart
proxy/sentinel
proxy
'

for entry in $layers; do
    [ -d "$entry" ] || [ -f "$entry.h" ] || {
        echo "tests/tools/check_includes.sh lists $entry, which does not exist."
        exit 1
    }
done

grep -rnE --include='*.[ch]' --include='*.inc' '^[[:space:]]*#[[:space:]]*include[[:space:]]*"' \
    base cluster lua raft meta proxy cli module | awk -v layers="$layers" '
# Returns the most specific entry that contains the path.
function entry_of(path) {
    sub(/\.[a-z]+$/, "", path)
    while (path != "" && !(path in layer)) if (!sub(/\/[^\/]*$/, "", path)) path = ""
    return path
}
# Returns the directory of a file, unless the file has its own entry.
function unit_of(path) {
    sub(/\.[a-z]+$/, "", path)
    if (!(path in layer)) sub(/\/[^\/]*$/, "", path)
    return path
}
BEGIN {
    sorter = "tsort >/dev/null" # reports each cycle, and then fails
    count = split(layers, lines, "\n")
    for (i = 1; i <= count; i++) {
        n = split(lines[i], names, " ")
        for (j = 1; j <= n; j++) layer[names[j]] = i
    }
}
{
    split($0, location, ":")
    from = entry_of(location[1])
    match($0, /"[^"]*"/)
    header = substr($0, RSTART + 1, RLENGTH - 2)
    to = entry_of(header)
    if (header !~ /\//) problem = "the path must be relative to the top of the tree"
    else if (header ~ /^proxy/ && (getline text < header) < 0) problem = "there is no such file"
    else if (from == to) problem = ""
    else if (to ~ /^module/ && from !~ /^module/) problem = "only the server loads the module"
    else if (to ~ /^cli/ && from !~ /^cli/) problem = "only keyway-cli may use cli/"
    else problem = (to in layer) && layer[to] < layer[from] ? "" : from " may not use " to
    close(header)
    print unit_of(location[1]), unit_of(header) | sorter
    if (problem != "") { print location[1] ":" location[2] ": \"" header "\": " problem; found++ }
}
END {
    if (close(sorter) != 0 || found) exit 1
    print "All includes follow the layering."
}'
