#!/usr/bin/env bash
# A restart logs a CRITICAL error for an XIDMPRECORD that has reused an expired idempotency ID.
#
# Versions: Redis 8.8.0.
# Expected: A command that has succeeded also succeeds when the server replays its append-only file.
# Observed: The file does not record that the ID has expired, so the replay fails with "IID already exists".
# Impact:   The stream keeps its messages, but the later record of the ID is lost, and the log has an alarming line.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/redis" -c conda-forge redis-server=8.8.0 >/dev/null

cli() { redis/bin/redis-cli -s server.sock "$@" 2>&1; }
until_prints() { until "${@:2}" | grep -qx -- "$1"; do [ $SECONDS -lt 600 ] && sleep 0.1 || exit 1; done; }
start() {
    redis/bin/redis-server --port 0 --unixsocket server.sock --save '' --appendonly yes >server.log &
    until_prints PONG cli PING
}

start
{
    cli XADD jobs 1-0 task send
    cli XADD jobs 2-0 task send
    cli XIDMPRECORD jobs producer request 1-0
    # The age of a record is that of its message's ID, so the server's timer soon expires this one.
    until_prints OK cli XIDMPRECORD jobs producer request 2-0
    cli SHUTDOWN
} >/dev/null
wait
start

echo "messages after the restart: $(cli XLEN jobs)"
grep "CRITICAL.*AOF-loading-client: 'IID already exists.*'xidmprecord'" server.log
