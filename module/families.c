/*
 * Enforces the key families, so that no proxy can use a key under an outdated name, and moves keys when the families
 * change. docs/decisions/0013-families.md describes the protocol, and meta/families/move_keys.c runs it.
 *
 *   KW.MOVE SET serial step phase from to record   stores the state, unless the node has a later one
 *   KW.MOVE NEXT serial batch-us key-us            continues the scan for affected keys, and returns the next batch
 *   KW.MOVE RESTORE serial [name expiry payload ...]     a tombstone has its event as `expiry`, and no payload
 *   KW.MOVE DELETE serial [name ...]
 *   KW.FAMILIES serial                             returns any later serial, whether it is settled, and its record
 *
 * A key's cost is the estimated time to move it. A batch ends at a cost of `batch-us`, or before a key that costs more
 * than `key-us`.
 *
 * The state is a comment in a function library. It is therefore saved and replicated in order with the keys, and a
 * flush or an eviction does not remove it.
 */
#include "module/families.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "module/lease/stop_serving.h"
#include "module/lib/assert.h"
#include "module/lib/resp.h"
#include "module/lib/slots.h"
#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/catalog.h"
#include "module/server/clients.h"
#include "module/server/event_markers.h"
#include "module/server/node_table.h"
#include "module/txn/key_locks.h"
#include "module/txn/pending_commands.h"
#include "module/txn/step_commands.h"

#define LIBRARY      "keyway_families"
#define LIBRARY_CODE "#!lua name=" LIBRARY "\nredis.register_function('" LIBRARY "', function() end)\n-- "

enum { SCAN_US = 2000, INLINE_BUFFER = 512 };
enum { BATCH_NAMES = 10000 }; /* including those of keys that no longer exist */
/* The cost of a key. Lists and streams are copied in blocks, so their elements count less. */
enum { KEY_US = 20, BYTES_PER_US = 50, ELEMENT_US = 2, BLOCK_ELEMENTS = 16 };
enum { OTHER_KEYS_MAX = 32 };   /* on each node; a BullMQ queue has about 20 fixed keys */
enum { SAMPLES_MAX = 1 << 18 }; /* more than the elements of any key that can move without FORCE */
enum { SERIAL, STEP, PHASE, FROM, TO, RECORD, AUTHOR, STATE_FIELDS }; /* the author is the primary's node ID */

typedef enum {
    SETTLED,
    SCANNING, /* nothing waits yet */
    DRAINING, /* only the scripts and transactions that have started can use the moving keys */
    FROZEN,
    MOVING, /* like FROZEN, and scripts get the new names */
    PHASES
} move_phase;

static const char *const phase_names[PHASES] = {"settled", "scanning", "draining", "frozen", "moving"};

bool kw_has_families, kw_families_are_stale;

static uint64_t stored_serial; /* of the state in the function library, or 0 */
static struct {
    kw_arena arena; /* owns everything below */
    kw_text fields[STATE_FIELDS];
    uint64_t serial, step;
    move_phase phase;
    const struct kw_patterns *from, *to, *active;
} state;

typedef struct {
    kw_text name;
    long long cost_us;
} moving_key;

typedef struct {
    long long batch_us, key_us;
} move_limits;

/*
 * Stands for a key that has expired or been evicted during the move, and moves like that key. The node that has it at
 * the end announces the event, because the key may have existed twice, and the proxies did not know its new name.
 */
typedef struct {
    kw_text name;
    int event; /* RM_ON_EXPIRED, RM_ON_EVICTED, or 0 if it has been removed */
} tombstone;

/* This primary's search for the keys that must move. Keys that are created during it are added by their event. */
static struct {
    kw_arena arena;
    rm_cursor *cursor; /* NULL until it starts */
    kw_buffer moving;  /* an array of moving_key, which may repeat a name or have one that no longer exists */
    kw_buffer arrived; /* the same for the keys that have a new name, which a reversal must move */
    kw_buffer fences;  /* a list of the records of fencing tokens (proxy/locks/fence_gate.h) */
    kw_table tombstones;
    size_t measured, finished, dropped_fences;
    long long keys, bytes, largest;
    long long cost_us, highest_cost_us; /* of the keys that have yet to move, and of one key */
    size_t other_keys;                  /* see check_job() */
    kw_text conflict;                   /* a clause about a key that is in the way */
    bool has_ended, is_complete;        /* the scan, and also the measuring */
    bool saw_no_multi;
} search;

static size_t moving_count(void) {
    return search.moving.length / sizeof(moving_key);
}

/* The result is valid until a key is added, which any access to a key can cause. */
static moving_key *moving_at(size_t index) {
    KW_MODULE_ASSERT(index < moving_count());
    return (moving_key *)(void *)search.moving.bytes + index;
}

/* ---- Names */

static struct kw_arg arg_of(kw_text text) {
    return (struct kw_arg){text.bytes, text.length};
}

/* Keyway's own keys, and those of the numbered databases (cluster/keyspace/numbered_databases.c), belong to no family.
 */
static bool is_exempt(kw_text name) {
    uint64_t database;
    if (kw_key_is_internal(name)) return true;
    return (kw_text_skip(&name, "{db") || kw_text_skip(&name, "<db")) && kw_text_read_number(&name, 15, &database) &&
           name.length >= 2 && (name.bytes[1] == '}' || name.bytes[1] == '>');
}

static bool may_match(kw_text name) {
    return (kw_patterns_may_match(state.to, arg_of(name)) ||
            (state.phase != SETTLED && kw_patterns_may_match(state.from, arg_of(name)))) &&
           !is_exempt(name);
}

static char *buffer_for(kw_text name, char inline_buffer[INLINE_BUFFER]) {
    size_t size = 2 * kw_patterns_buffer_size(arg_of(name));
    return size > INLINE_BUFFER ? rm.Alloc(size) : inline_buffer;
}

/* With KW_KEY_MOVES, copies the new name to `arena` if that is not NULL. */
static enum kw_key_fate fate_of(kw_text name, kw_arena *arena, kw_text *new_name) {
    if (!may_match(name)) return KW_KEY_STAYS;
    char inline_buffer[INLINE_BUFFER], *buffer = buffer_for(name, inline_buffer);
    struct kw_arg moved;
    enum kw_key_fate fate = kw_patterns_fate(state.from, state.to, arg_of(name), buffer, &moved);
    if (fate == KW_KEY_MOVES && arena) *new_name = kw_arena_copy(arena, (kw_text){moved.data, moved.len});
    if (buffer != inline_buffer) rm.Free(buffer);
    return fate;
}

static bool is_outdated(kw_text name) {
    if (!may_match(name)) return false;
    char inline_buffer[INLINE_BUFFER], *buffer = buffer_for(name, inline_buffer);
    bool result = !kw_patterns_restore(state.active, arg_of(name), buffer).data;
    if (buffer != inline_buffer) rm.Free(buffer);
    return result;
}

static bool is_moving(kw_text name) {
    return kw_key_is_shard(name) || fate_of(name, NULL, NULL) != KW_KEY_STAYS;
}

bool kw_families_block(kw_text key, bool has_started) {
    if (!kw_has_families) return false;
    if (state.phase >= (has_started ? FROZEN : DRAINING)) return is_moving(key);
    return !has_started && is_outdated(key);
}

bool kw_families_follow(kw_text rule) {
    return state.phase == SETTLED && rule.length &&
           (rule.bytes[0] == '@' || kw_text_equals(kw_text_from(rule, 1), state.fields[TO]));
}

const struct kw_patterns *kw_families_patterns(void) {
    return kw_has_families ? state.active : NULL;
}

kw_text kw_families_update(kw_arena *arena, kw_text key) {
    if (!kw_has_families || !is_outdated(key)) return key;
    char *buffer = kw_arena_alloc(arena, 2 * kw_patterns_buffer_size(arg_of(key)));
    struct kw_arg stored = kw_patterns_store(state.active, kw_patterns_restore_any(state.active, arg_of(key), buffer),
                                             buffer + key.length);
    return (kw_text){stored.data, stored.len};
}

static void update_name(rm_command *command, int position) {
    kw_arena arena = {0};
    kw_text name = kw_families_update(&arena, kw_argument(command, position));
    kw_argument_replace(command, position, name);
    kw_arena_clear(&arena);
}

/* ---- The filter */

/* The replication stream must be applied. It has no reads. */
static bool may_be_replicated(rm_command *command, int flags) {
    const kw_command_info *info = kw_catalog_find_at(command, 0);
    return flags & RM_IS_LOADING || (flags & RM_IS_REPLICA && (!info || info->may_replicate));
}

/* While keys move, a listing would show some of them twice, and a flush would miss the batch that is in flight. */
static bool needs_all_keys(kw_text name, int flags) {
    if (kw_text_is(name, "flushall") || kw_text_is(name, "flushdb")) return true;
    return !(flags & RM_IN_SCRIPT) && (kw_text_is(name, "scan") || kw_text_is(name, "keys") ||
                                       kw_text_is(name, "randomkey") || kw_text_is(name, "dbsize"));
}

/* The move can neither read nor write some keys of a migrating slot. */
static bool starts_migration(rm_command *command, int argc, int flags) {
    return argc > 3 && !(flags & RM_IS_REPLICA) && kw_text_is(kw_argument(command, 0), "cluster") &&
           kw_text_is(kw_argument(command, 3), "migrating");
}

static bool rejects_keys(rm_command *command, int argc, int *slot) {
    kw_text name = kw_argument(command, 0);
    int flags = rm.GetContextFlags(kw_context), count = 0;
    bool in_script = flags & RM_IN_SCRIPT;
    bool rejects = state.phase >= FROZEN && (needs_all_keys(name, flags) || starts_migration(command, argc, flags));
    /* A slot migration also copies the keys that no client can reach. */
    if (may_be_replicated(command, flags) || kw_text_is(name, "watch") || kw_text_is(name, "migrate") ||
        kw_text_is(name, "restore-asking"))
        return false;
    rm_string **argv = rm.Calloc((size_t)argc, sizeof(rm_string *));
    for (int i = 0; i < argc; i++) argv[i] = rm.CommandFilterArgGet(command, i);
    int *positions = kw_catalog_keys(argv, argc, &count);
    rejects |= count == KW_UNKNOWN_KEYS && state.phase >= DRAINING;
    for (int i = 0; positions && i < count && !rejects; i++) {
        if (positions[i] <= 0 || positions[i] >= argc) continue;
        if (in_script && is_outdated(kw_argument(command, positions[i]))) update_name(command, positions[i]);
        rejects = !kw_script_is_hop && kw_families_block(kw_argument(command, positions[i]), in_script);
        if (rejects) *slot = kw_text_slot(kw_argument(command, positions[i]));
    }
    if (positions) rm.Free(positions);
    rm.Free(argv);
    return rejects && !kw_script_is_hop;
}

/* Finding a command's keys costs more than testing every argument. */
bool kw_families_filter(rm_command *command, int *slot) {
    KW_MODULE_ASSERT(kw_has_families && state.active);
    int argc = rm.CommandFilterArgsCount(command);
    bool is_suspect = state.phase >= DRAINING;
    for (int i = 1; i < argc && !is_suspect; i++) {
        kw_text text = kw_argument(command, i);
        is_suspect = text.length && state.active->first_bytes[(unsigned char)text.bytes[0]] && is_outdated(text);
    }
    return is_suspect && rejects_keys(command, argc, slot);
}

/* ---- Tombstones */

static const char *event_name(int event) {
    return event == RM_ON_EVICTED ? "evicted" : "expired";
}

static void announce_tombstones(void) {
    if (search.tombstones.count) kw_mark_events(kw_context, KW_TEXT("end"));
    for (size_t i = 0; i < search.tombstones.capacity; i++) {
        const tombstone *key = (const tombstone *)search.tombstones.cells[i];
        if (!key || !key->event) continue;
        rm_string *name = kw_string_new(key->name);
        rm.NotifyKeyspaceEvent(kw_context, key->event, event_name(key->event), name);
        rm.FreeString(NULL, name);
    }
    search.tombstones = (kw_table){0};
}

/* ---- The state */

void kw_families_reset_search(void) {
    if (search.cursor) rm.ScanCursorDestroy(search.cursor);
    kw_arena_clear(&search.arena);
    memset(&search, 0, sizeof search);
}

/* Another scan would take time in proportion to all keys, while the moving ones are paused. */
static void reverse_search(void) {
    search.moving = search.arrived;
    search.arrived = (kw_buffer){.arena = &search.arena};
    search.measured = search.finished = 0;
    search.highest_cost_us = 0;
    search.cost_us = KEY_US * (long long)moving_count();
}

static const struct kw_patterns *index_patterns(kw_text encoded) {
    size_t size = kw_patterns_size(arg_of(encoded));
    struct kw_patterns *patterns = memset(kw_arena_alloc(&state.arena, size), 0, size);
    kw_patterns_init(patterns, arg_of(encoded));
    return patterns;
}

/* Applies a state. Returns its serial, or 0 if it is invalid or the node has a later one. */
static uint64_t apply(const kw_text fields[STATE_FIELDS]) {
    uint64_t serial, step;
    move_phase phase = SETTLED;
    while (phase < PHASES && !kw_text_is(fields[PHASE], phase_names[phase])) phase++;
    if (phase == PHASES || !kw_text_to_number(fields[SERIAL], INT64_MAX, &serial) ||
        !kw_text_to_number(fields[STEP], INT64_MAX, &step) || serial == 0 || serial < state.serial ||
        (serial == state.serial && step < state.step))
        return 0;
    state.phase = phase;
    if (phase != MOVING) announce_tombstones();
    bool is_same = kw_text_equals(fields[FROM], state.fields[FROM]) && kw_text_equals(fields[TO], state.fields[TO]);
    if (!is_same && phase == MOVING && search.is_complete && kw_text_equals(fields[FROM], state.fields[TO]))
        reverse_search();
    else if (!is_same || phase <= SCANNING)
        kw_families_reset_search();
    kw_arena_clear(&state.arena);
    for (int i = 0; i < STATE_FIELDS; i++) state.fields[i] = kw_arena_copy(&state.arena, fields[i]);
    state.serial = serial;
    state.step = step;
    state.to = index_patterns(state.fields[TO]);
    state.from = phase == SETTLED ? state.to : index_patterns(state.fields[FROM]);
    state.active = phase == MOVING ? state.to : state.from;
    kw_has_families = state.from->count || state.to->count;
    return serial;
}

/* Each byte is written as two letters. */
static bool store(rm_context *context) {
    kw_arena arena = {0};
    kw_buffer fields = {.arena = &arena}, code = {.arena = &arena};
    kw_buffer_strings(&fields, (kw_list){state.fields, STATE_FIELDS});
    kw_buffer_text(&code, KW_TEXT(LIBRARY_CODE));
    for (const char *at = fields.bytes; at < fields.bytes + fields.length; at++)
        kw_buffer_append(&code, (char[]){(char)('a' + ((unsigned char)*at >> 4)), (char)('a' + (*at & 15))}, 2);
    bool stored = kw_call_succeeded(rm.Call(context, "FUNCTION", "E!ccb", "LOAD", "REPLACE", code.bytes, code.length),
                                    "store the key families");
    stored_serial = stored ? state.serial : 0;
    kw_arena_clear(&arena);
    return stored;
}

/* A client may have restored the function libraries of another cluster. */
static bool is_of_this_cluster(kw_arena *arena, kw_list fields) {
    if (fields.count != STATE_FIELDS) return false;
    kw_text author = kw_arena_copy(arena, fields.items[AUTHOR]); /* the server needs a terminated string */
    if (!(rm.GetContextFlags(kw_context) & RM_IS_CLUSTER)) return author.length == 0;
    return author.length == RM_NODE_ID_LENGTH &&
           rm.GetClusterNodeInfo(kw_context, author.bytes, NULL, NULL, NULL, NULL) == RM_OK;
}

/*
 * If a client has removed the library, the state stays in force, and the leader stores it again. So it does if an
 * atomic migration has brought another primary's copy, which would become invalid once its author leaves the cluster.
 */
void kw_families_reload(void) {
    if (!kw_families_are_stale || kw_server_is_busy()) return;
    kw_families_are_stale = false; /* the filter also sees the call below */
    kw_arena arena = {0};
    kw_buffer decoded = {.arena = &arena};
    kw_text list =
        kw_call_copy(&arena, rm.Call(kw_context, "FUNCTION", "cccc", "LIST", "LIBRARYNAME", LIBRARY, "WITHCODE"));
    const char *at = memmem(list.bytes, list.length, LIBRARY_CODE, strlen(LIBRARY_CODE));
    for (at = at ? at + strlen(LIBRARY_CODE) : ""; at[0] >= 'a' && at[1] >= 'a'; at += 2)
        kw_buffer_append(&decoded, (char[]){(char)((at[0] - 'a') << 4 | (at[1] - 'a'))}, 1);
    kw_list fields = kw_reply_strings(&arena, kw_buffer_contents(&decoded));
    bool has_serial = fields.count == STATE_FIELDS && kw_text_equals(fields.items[SERIAL], state.fields[SERIAL]);
    if (has_serial && !kw_text_equals(fields.items[AUTHOR], state.fields[AUTHOR]) && !kw_server_is_replica())
        stored_serial = 0;
    else if (has_serial && kw_text_equals(fields.items[STEP], state.fields[STEP]))
        stored_serial = state.serial;
    else
        stored_serial = is_of_this_cluster(&arena, fields) ? apply(fields.items) : 0;
    kw_families_are_stale = kw_pause_has_postponed(); /* the command that changes the library may not have run */
    kw_arena_clear(&arena);
}

void kw_families_print_info(rm_info_context *info) {
    bool moves_keys = state.phase >= FROZEN;
    for (int slot = kw_locks_next_slot(0); slot < KW_SLOTS && !moves_keys; slot = kw_locks_next_slot(slot + 1))
        moves_keys = kw_locks_transaction_hash(slot).length == 0; /* the batch of a slot migration */
    if (stored_serial) rm.InfoAddFieldLongLong(info, "families_serial", (long long)stored_serial);
    rm.InfoAddFieldLongLong(info, "move_serial", (long long)state.serial);
    rm.InfoAddFieldLongLong(info, "moves_keys", moves_keys);
}

/* ---- Finding the keys */

static void note_conflict(kw_text name, kw_text why) {
    enum { SHOWN = 128 };
    if (state.phase >= MOVING || search.conflict.length) return;
    kw_text shown = {name.bytes, name.length < SHOWN ? name.length : SHOWN};
    search.conflict = kw_arena_join(&search.arena, KW_LIST(KW_TEXT("the existing key '"), shown, KW_TEXT("' "), why));
}

static void note_key(kw_text name) {
    enum kw_key_fate fate = fate_of(name, NULL, NULL);
    kw_text rest = name;
    if (kw_text_skip(&rest, "keyway:fence:{")) kw_buffer_push(&search.fences, kw_arena_copy(&search.arena, name));
    if (fate == KW_KEY_MOVES || fate == KW_KEY_ARRIVES) {
        moving_key key = {kw_arena_copy(&search.arena, name), KEY_US};
        kw_buffer_append(fate == KW_KEY_MOVES ? &search.moving : &search.arrived, &key, sizeof key);
    }
    if (fate == KW_KEY_MOVES) search.cost_us += KEY_US;
    if (fate == KW_KEY_ARRIVES || fate == KW_KEY_REJECTED)
        note_conflict(name, KW_TEXT("would be replaced or become inaccessible"));
}

static void on_scanned(rm_context *context, rm_string *name, rm_key *key, void *data) {
    (void)context, (void)key, (void)data;
    note_key(kw_text_of(name));
}

/* Returns false if the event need not wait for the end of the move. */
static bool add_tombstone(kw_text name, int event) {
    if (!search.cursor || state.phase != MOVING || !(rm.GetNotifyKeyspaceEvents() & event)) return false;
    enum kw_key_fate fate = fate_of(name, NULL, NULL);
    if (fate != KW_KEY_MOVES && fate != KW_KEY_ARRIVES) return false;
    ((tombstone *)kw_table_put(&search.tombstones, &search.arena, name, sizeof(tombstone)))->event = event;
    if (fate == KW_KEY_ARRIVES || !search.has_ended) note_key(name); /* it may not have been noted yet */
    return true;
}

/* The server calls this before it publishes the notification. */
static int on_key_event(rm_context *context, int type, const char *event, rm_string *name) {
    (void)event;
    if (type == RM_ON_NEW && search.cursor) note_key(kw_text_of(name));
    if (type != RM_ON_NEW && add_tombstone(kw_text_of(name), type)) {
        kw_arena arena = {0};
        kw_mark_events(context, kw_arena_join(&arena, KW_LIST(KW_TEXT("defer "), kw_text_of(name))));
        kw_arena_clear(&arena);
    }
    return RM_OK;
}

typedef struct {
    long long bytes, cost_us; /* the cost is 0 if the key does not exist */
    long long expiry_ms;
    bool is_hash;
} key_size;

/*
 * By default, MEMORY USAGE extrapolates from five elements. Walking all of them takes a fraction of the key's cost, and
 * is skipped if their number alone exceeds the limit.
 */
static key_size inspect(rm_context *context, kw_text name, long long limit_us) {
    key_size size = {0};
    rm_string *string = kw_string_new(name);
    rm_key *key = rm.OpenKey(context, string, RM_OPEN_WRITE | RM_OPEN_NO_TOUCH); /* a read would count as a miss */
    int type = rm.KeyType(key);
    if (type != RM_TYPE_EMPTY) {
        long long elements = type == RM_TYPE_STRING ? 0 : (long long)rm.ValueLength(key);
        if (type == RM_TYPE_LIST || type == RM_TYPE_STREAM) elements /= BLOCK_ELEMENTS;
        size = (key_size){0, KEY_US + ELEMENT_US * elements, rm.GetAbsExpire(key), type == RM_TYPE_HASH};
    }
    rm.CloseKey(key);
    if (size.cost_us) {
        long long samples = size.cost_us > limit_us ? 1 : SAMPLES_MAX;
        size.bytes = kw_call_integer(rm.Call(context, "MEMORY", "cscl", "USAGE", string, "SAMPLES", samples), 0);
        size.cost_us += size.bytes / BYTES_PER_US;
    }
    rm.FreeString(NULL, string);
    if (size.cost_us > search.highest_cost_us) search.highest_cost_us = size.cost_us;
    return size;
}

/* A job is a hash with the field "data". Only a queue's few fixed keys have the same shape, unless it shares its
 * prefix. */
static void check_job(rm_context *context, kw_text name, key_size size, kw_arena *arena) {
    if (!size.cost_us || !kw_patterns_names_job(state.to, arg_of(name))) return;
    kw_text reply = size.is_hash
                        ? kw_call_copy(arena, rm.Call(context, "HEXISTS", "bc", name.bytes, name.length, "data"))
                        : KW_TEXT(":0\r\n");
    if (kw_reply_head(reply).integer == 0 && ++search.other_keys > OTHER_KEYS_MAX)
        note_conflict(name, KW_TEXT("and many like it are named like jobs, but are not jobs"));
}

/* Measures the next key. Appends its new slot and its size to `sizes`, each followed by a space. */
static void measure(rm_context *context, long long limit_us, kw_buffer *sizes) {
    kw_text name = moving_at(search.measured)->name;
    key_size size = inspect(context, name, limit_us);
    long long bytes = size.bytes;
    check_job(context, name, size, sizes->arena);
    moving_at(search.measured++)->cost_us = size.cost_us;
    search.cost_us += size.cost_us - KEY_US;
    search.keys += bytes > 0;
    search.bytes += bytes;
    if (bytes > search.largest) search.largest = bytes;
    char text[48];
    (void)fate_of(name, sizes->arena, &name);
    kw_buffer_append(sizes, text, (size_t)snprintf(text, sizeof text, "%d %lld ", kw_text_slot(name), bytes));
}

/* The events slow down the creation of every key, so a node subscribes to them only for its first move. */
static void continue_search(rm_context *context, long long limit_us, kw_buffer *sizes) {
    static bool is_subscribed;
    int types = RM_ON_NEW | RM_ON_EXPIRED | RM_ON_EVICTED;
    if (!is_subscribed) is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    if (!search.cursor) {
        search.cursor = rm.ScanCursorCreate();
        search.moving.arena = search.arrived.arena = search.fences.arena = &search.arena;
    }
    if (search.is_complete && state.phase == MOVING) return;
    for (uint64_t end_us = rm.MonotonicMicroseconds() + SCAN_US; rm.MonotonicMicroseconds() < end_us;) {
        if (search.measured < moving_count()) {
            measure(context, limit_us, sizes);
        } else if (!search.has_ended) {
            search.has_ended = !rm.Scan(context, search.cursor, on_scanned, NULL);
        } else {
            search.is_complete = true;
            return;
        }
    }
}

/* Returns true if something that has passed the filter may still use a moving key. */
static bool is_busy(rm_context *context, kw_arena *arena) {
    if (kw_waiters_unblock_all(context, is_moving) < 0 || kw_pause_has_postponed()) return true;
    for (int slot = kw_locks_next_slot(0); slot < KW_SLOTS; slot = kw_locks_next_slot(slot + 1)) {
        kw_text hash = kw_locks_transaction_hash(slot);
        kw_list keys =
            kw_reply_strings(arena, kw_call_copy(arena, rm.Call(context, "HKEYS", "b", hash.bytes, hash.length)));
        for (size_t i = 0; i < keys.count; i++)
            if (is_moving(keys.items[i])) return true;
    }
    if (search.saw_no_multi) return false;
    search.saw_no_multi = !kw_client_list_may_have_multi();
    return !search.saw_no_multi;
}

/* The leader knows only of its own slot migrations. */
static bool has_migrating_slot(void) {
    kw_node_table table;
    return kw_node_own_id()[0] && kw_node_table_read(&table, 0, NULL) && !kw_slots_are_empty(&table.migrating);
}

/* ---- Moving them */

/*
 * Adds the old name, the new name, the expiry time and the value of the next keys. Returns false on failure. Each key
 * is measured again, because it may have grown since the scan.
 */
static bool dump_batch(rm_context *context, const move_limits *limits, kw_buffer *batch) {
    long long cost_us = 0;
    for (size_t i = search.finished, end = i + BATCH_NAMES; i < moving_count() && i < end && cost_us < limits->batch_us;
         i++) {
        kw_text name = moving_at(i)->name, new_name = name, value = KW_TEXT("");
        key_size size = inspect(context, name, limits->key_us);
        if (size.cost_us > limits->key_us) break;
        if (size.cost_us) {
            errno = 0;
            rm_reply *dump = rm.Call(context, "DUMP", "b", name.bytes, name.length);
            if (!dump && errno != EPERM) return false; /* a key in another node's slot is a leftover */
            value = kw_reply_string(kw_call_copy(batch->arena, dump));
        }
        const tombstone *gone = value.length ? NULL : kw_table_get(&search.tombstones, name);
        if (value.length == 0 && !(gone && gone->event)) {
            if (i == search.finished) search.cost_us -= moving_at(search.finished++)->cost_us;
            continue;
        }
        (void)fate_of(name, batch->arena, &new_name);
        kw_text expiry = kw_arena_integer(batch->arena, size.expiry_ms < 0 ? 0 : size.expiry_ms);
        if (gone) expiry = (kw_text){event_name(gone->event), strlen(event_name(gone->event))};
        const kw_text entry[] = {name, new_name, expiry, value};
        kw_buffer_append(batch, entry, sizeof entry);
        cost_us += gone ? KEY_US : size.cost_us;
    }
    return true;
}

/* meta/families/move_connections.c reads these fields. Without `limits`, there is no batch. */
static int reply_with_progress(rm_context *context, kw_arena *arena, kw_text sizes, const move_limits *limits) {
    kw_buffer batch = {.arena = arena};
    bool busy = (state.phase == DRAINING || state.phase == FROZEN) && is_busy(context, arena);
    if (limits && !dump_batch(context, limits, &batch)) return rm.ReplyWithError(context, "ERR cannot read a key");
    kw_list entries = kw_buffer_list(&batch);
    bool has_more =
        limits && (search.finished < moving_count() || search.dropped_fences < kw_buffer_list(&search.fences).count);
    const long long numbers[] = {
        search.is_complete && !has_more, busy, search.keys, search.bytes, search.largest, search.cost_us,
        search.highest_cost_us};
    rm.ReplyWithArray(context, (long)(sizeof numbers / sizeof *numbers + 2 + entries.count));
    for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) rm.ReplyWithLongLong(context, numbers[i]);
    rm.ReplyWithStringBuffer(context, search.conflict.length ? search.conflict.bytes : "", search.conflict.length);
    rm.ReplyWithStringBuffer(context, sizes.length ? sizes.bytes : "", sizes.length);
    for (size_t i = 0; i < entries.count; i++)
        rm.ReplyWithStringBuffer(context, entries.items[i].bytes, entries.items[i].length);
    return RM_OK;
}

/* A key's new slot may still list a token that its old slot knew to be stale. Without a record, tokens are verified. */
static void drop_fences(rm_context *context, kw_arena *arena) {
    kw_list names = kw_buffer_list(&search.fences);
    for (size_t count = 0; search.dropped_fences < names.count && count < BATCH_NAMES; count++) {
        kw_text name = names.items[search.dropped_fences++];
        (void)kw_call_copy(arena, rm.Call(context, "UNLINK", "!b", name.bytes, name.length));
    }
}

/* Replaces a key or its tombstone with the value in `args`, with a tombstone, or with nothing. */
static kw_text write_key(rm_context *context, kw_arena *arena, bool restores, rm_string **args) {
    kw_text name = kw_text_of(args[0]), reply = KW_TEXT("");
    long long expiry_ms = 0;
    if (restores && kw_text_to_integer(kw_text_of(args[1]), &expiry_ms)) {
        reply = kw_call_copy(arena, rm.Call(context, "RESTORE", "E!vcc", args, (size_t)3, "REPLACE", "ABSTTL"));
        if (!reply.length || kw_reply_is_error(reply)) return reply;
    }
    /* RESTORE discards an expired value without an event. */
    bool exists = reply.length && (expiry_ms == 0 || expiry_ms > rm.Milliseconds());
    if (!exists) reply = kw_call_copy(arena, rm.Call(context, "UNLINK", "E!s", args[0]));
    tombstone *previous = kw_table_get(&search.tombstones, name);
    if (previous) previous->event = 0;
    if (restores && !exists)
        (void)add_tombstone(name, kw_text_is(kw_text_of(args[1]), "evicted") ? RM_ON_EVICTED : RM_ON_EXPIRED);
    return reply;
}

/* The markers keep the move out of the clients' keyspace notifications. */
static int write_batch(rm_context *context, kw_arena *arena, bool restores, rm_string **args, int count) {
    kw_text reply = KW_TEXT("+OK\r\n");
    if (restores && count % 3) return rm.WrongArity(context);
    kw_mark_events(context, KW_TEXT("mute"));
    for (rm_string **at = args; at < args + count && reply.length && !kw_reply_is_error(reply); at += restores ? 3 : 1)
        reply = write_key(context, arena, restores, at);
    kw_mark_events(context, KW_TEXT("end"));
    if (reply.length && !kw_reply_is_error(reply)) return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, kw_arena_copy(arena, kw_reply_head(reply).text).bytes);
}

static int run_move(rm_context *context, kw_arena *arena, rm_string **argv, int argc) {
    static const char outdated[] = "ERR the node has other key families";
    kw_text action = kw_text_of(argv[1]), fields[STATE_FIELDS];
    uint64_t serial;
    if (kw_text_is(action, "set") && argc == 2 + AUTHOR) {
        for (int i = 0; i < AUTHOR; i++) fields[i] = kw_text_of(argv[2 + i]);
        fields[AUTHOR] = (kw_text){kw_node_own_id(), strlen(kw_node_own_id())};
        if (!apply(fields)) return rm.ReplyWithError(context, outdated);
        if (!store(context)) return rm.ReplyWithError(context, "ERR cannot store the key families");
        if ((state.phase == SCANNING || state.phase == FROZEN) && has_migrating_slot())
            return rm.ReplyWithError(context, "ERR a slot migration is in progress");
        return reply_with_progress(context, arena, KW_TEXT(""), NULL);
    }
    if (!kw_string_to_number(argv[2], INT64_MAX, &serial) || serial != state.serial || state.phase == SETTLED)
        return rm.ReplyWithError(context, outdated);
    move_limits limits;
    if (kw_text_is(action, "next") && argc == 5 && kw_text_to_integer(kw_text_of(argv[3]), &limits.batch_us) &&
        kw_text_to_integer(kw_text_of(argv[4]), &limits.key_us)) {
        kw_buffer sizes = {.arena = arena};
        continue_search(context, limits.key_us, &sizes);
        bool has_batch = state.phase == MOVING && search.is_complete;
        if (has_batch) drop_fences(context, arena);
        return reply_with_progress(context, arena, kw_buffer_contents(&sizes), has_batch ? &limits : NULL);
    }
    bool restores = kw_text_is(action, "restore");
    if (state.phase != MOVING || !(restores || kw_text_is(action, "delete")))
        return rm.ReplyWithError(context, "ERR syntax error");
    return write_batch(context, arena, restores, argv + 3, argc - 3);
}

int kw_move_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 3) return rm.WrongArity(context);
    if (kw_fenced) return kw_unleased_command(context, argv, argc);
    kw_arena arena = {0};
    kw_is_calling = true;
    int result = run_move(context, &arena, argv, argc);
    kw_is_calling = false;
    kw_arena_clear(&arena);
    return result;
}

int kw_families_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t known;
    if (argc != 2 || !kw_string_to_number(argv[1], INT64_MAX, &known)) return rm.WrongArity(context);
    if (state.serial <= known) return rm.ReplyWithNull(context);
    rm.ReplyWithArray(context, 3);
    rm.ReplyWithLongLong(context, (long long)state.serial);
    rm.ReplyWithLongLong(context, state.phase == SETTLED);
    return rm.ReplyWithStringBuffer(context, state.fields[RECORD].bytes, state.fields[RECORD].length);
}
