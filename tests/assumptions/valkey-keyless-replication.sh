#!/usr/bin/env bash
# Valkey can fail an atomic slot migration when a module replicates a command without keys.
#
# Versions: Valkey 9.1.0 in cluster mode.
# Expected: A replicated PING has no keys, so it does not concern a slot migration.
# Observed: The export fails with "A module replicated a cross-slot command" if the module has left ones on the stack
#           before the call. It continues if the module has left zeros there.
# Impact:   Migrations fail now and then, depending on what has run before the module's call.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create -qy -p "$dir/valkey" -c conda-forge valkey-server=9.1.0 >/dev/null

cat >note.c <<'SOURCE'
#include <string.h>

enum { HANDLES_ATOMIC_SLOT_MIGRATION = 1 << 5 };
static int (*replicate)(void *, const char *, const char *, ...), (*reply)(void *, long long);

static void use_stack(int byte) {
    char buffer[4096];
    memset(buffer, byte, sizeof(buffer));
}

/* NOTE leaves zeros on the stack, and NOTE with an argument leaves ones. */
static int note(void *context, void **argv, int argc) {
    use_stack(argc > 1 ? 0xff : 0);
    return reply(context, replicate(context, "PING", "A"));
}

int ValkeyModule_OnLoad(void *context) {
    int (*find)(const char *, void *) = *(void **)context;
    int (*name)(void *, const char *, int, int), (*options)(void *, int);
    int (*create)(void *, const char *, void *, const char *, int, int, int);
    find("ValkeyModule_SetModuleAttribs", &name);
    find("ValkeyModule_SetModuleOptions", &options);
    find("ValkeyModule_CreateCommand", &create);
    find("ValkeyModule_Replicate", &replicate);
    find("ValkeyModule_ReplyWithLongLong", &reply);
    name(context, "note", 1, 1);
    options(context, HANDLES_ATOMIC_SLOT_MIGRATION);
    return create(context, "note", note, "may-replicate", 0, 0, 0);
}
SOURCE
gcc -O0 -shared -fPIC -Wl,-z,now -o note.so note.c

port=$((10000 + RANDOM % 20000))
free_port() { while port=$((port + 1)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done; }
at() { valkey/bin/valkey-cli -s "$1.sock" "${@:2}" 2>&1; }
until_says() { until at "${@:2}" | grep -q "$1"; do [ $SECONDS -lt 300 ] && sleep 0.1 || exit 1; done; }
export_field() { at source CLUSTER GETSLOTMIGRATIONS | grep -x -A1 "$1" | tail -1; }

for node in source target; do
    free_port && bus=$port && free_port
    valkey/bin/valkey-server --bind 127.0.0.1 --port $port --cluster-port "$bus" --unixsocket "$node.sock" --save '' \
        --cluster-enabled yes --cluster-config-file "$node.conf" --loadmodule "$dir/note.so" >"$node.log" &
    until_says PONG "$node" PING
done
until_says OK source CLUSTER ADDSLOTSRANGE 0 16383
until_says OK source CLUSTER MEET 127.0.0.1 $port "$bus"
for node in source target; do until_says cluster_state:ok "$node" CLUSTER INFO; done

# The snapshot takes a second for each key, so the export stays in progress.
seq -f 'SET {a}%g value' 30 | at source >/dev/null
until_says OK source CONFIG SET rdb-key-save-delay 1000000
slot=$(at source CLUSTER KEYSLOT a)
until_says OK source CLUSTER MIGRATESLOTS SLOTSRANGE "$slot" "$slot" NODE "$(at target CLUSTER MYID)"
until_says snapshotting source CLUSTER GETSLOTMIGRATIONS

at source NOTE >/dev/null
after_zeros=$(export_field state)
at source NOTE ones >/dev/null
after_ones="$(export_field state): $(export_field message)"
echo "After zeros: $after_zeros"
echo "After ones: $after_ones"
[ "$after_zeros" = snapshotting ] && [ "$after_ones" = 'failed: A module replicated a cross-slot command' ]
