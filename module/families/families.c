/*
 * Enforces the key families. This is the only place that decides whether a request's names are current, and the filter
 * passes every request through it. docs/internals/families.md describes the protocol, and family_move.c copies the
 * keys. Most requests are judged by the keys that they name. A proxy puts a tag in front of the others:
 *
 *   KW.KNOWN:serial:digest command ...   a listing depends on all names, so the proxy must know the node's families
 *   KW.WATCH: EXEC key ...               the transaction also depends on these watched keys
 *
 *   KW.FAMILIES serial     returns any later serial, the lines of its families, and the record of their change
 *   KW.HIDES name          returns 1 if the change hides this key
 *
 * The state is a comment in a function library. It is therefore saved and replicated in order with the keys, and a
 * flush or an eviction does not remove it.
 */
#include "module/families/families.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/client.h"
#include "module/server/context.h"
#include "module/server/node_table.h"
#include "module/server/pause.h"
#include "module/server/reset_file.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/server/step_server.h"

#define LIBRARY      "keyway_families"
#define LIBRARY_CODE "#!lua name=" LIBRARY "\nredis.register_function('" LIBRARY "', function() end)\n-- "
#define RESET_FIELD  " reset=" /* follows the state if its author has been reset; see predates_reset() */

enum { INLINE_BUFFER = 512, PHASES = KW_MOVE_DISCARDING + 1 };
/* Backups contain this state, and cli/backup/key_names.c reads its LINES. */
enum { SERIAL, STEP, PHASE, FROM, TO, LINES, RECORD, AUTHOR, STATE_FIELDS }; /* the author is the primary's node ID */

static const char *const phase_names[PHASES] = {"settled", "scanning", "copying",   "draining",
                                                "frozen",  "cleaning", "discarding"};

enum kw_module_families_move_phase kw_module_families_phase;
bool kw_module_families_exist, kw_module_families_are_stale, kw_module_families_may_be_reset;

static uint64_t stored_serial;  /* of the state in the function library, or 0 */
static bool is_library_foreign; /* it dates from before CLUSTER RESET, and has yet to be deleted */
static struct {
    struct kw_arena arena; /* owns everything below */
    struct kw_text fields[STATE_FIELDS];
    uint64_t serial, step;
    uint64_t digest; /* of the lines, unless the serial is 0 */
    const struct kw_family_patterns *from, *to, *active;
} state;

/* ---- Names */

static struct kw_arg arg_of(struct kw_text text) {
    return (struct kw_arg){text.data, text.len};
}

static struct kw_text text_of(struct kw_arg arg) {
    return (struct kw_text){arg.data, arg.len};
}

/* Keyway's own keys, and those of numbered databases (cluster/keyspace/namespace.c), belong to no family. */
static bool is_exempt(struct kw_text name) {
    return kw_key_is_internal(name) || kw_key_is_in_slot_database(name) || kw_key_is_in_spread_database(name);
}

/* A fast filter. If it returns false, neither the old nor the new families affect the name. */
static bool may_match(struct kw_text name) {
    if (!kw_family_patterns_may_match(state.to, arg_of(name))) {
        if (kw_module_families_phase == KW_MOVE_SETTLED) return false;
        if (!kw_family_patterns_may_match(state.from, arg_of(name))) return false;
    }
    return !is_exempt(name);
}

static char *buffer_for(struct kw_text name, char inline_buffer[INLINE_BUFFER]) {
    size_t size = 2 * kw_family_patterns_buffer_size(arg_of(name));
    return size > INLINE_BUFFER ? rm.Alloc(size) : inline_buffer;
}

enum kw_key_fate kw_module_families_fate(struct kw_text name, struct kw_arena *arena, struct kw_text *new_name) {
    if (!may_match(name)) return KW_KEY_STAYS;
    char inline_buffer[INLINE_BUFFER], *buffer = buffer_for(name, inline_buffer);
    struct kw_arg moved;
    enum kw_key_fate fate = kw_family_patterns_fate(state.from, state.to, arg_of(name), buffer, &moved);
    if (fate == KW_KEY_MOVES && arena) *new_name = kw_arena_copy(arena, text_of(moved));
    if (buffer != inline_buffer) rm.Free(buffer);
    return fate;
}

/* Returns true if the families that are in force store no key under this name. */
static bool is_outdated(struct kw_text name) {
    if (!may_match(name)) return false;
    char inline_buffer[INLINE_BUFFER], *buffer = buffer_for(name, inline_buffer);
    bool result = !kw_family_patterns_restore(state.active, arg_of(name), buffer).data;
    if (buffer != inline_buffer) rm.Free(buffer);
    return result;
}

static bool is_pausing(void) {
    return kw_module_families_phase == KW_MOVE_DRAINING || kw_module_families_phase == KW_MOVE_FROZEN;
}

bool kw_module_families_hide(struct kw_text name) {
    if (kw_module_families_phase < KW_MOVE_COPYING) return false;

    enum kw_key_fate fate = kw_module_families_fate(name, NULL, NULL);
    if (kw_module_families_phase == KW_MOVE_CLEANING) return fate == KW_KEY_MOVES; /* an original */
    return fate == KW_KEY_ARRIVES;                                                 /* a copy */
}

bool kw_module_families_block(struct kw_text key, bool has_started) {
    if (!kw_module_families_exist) return false;

    /* Draining stops only new work, so that the work that has started can finish before the freeze. */
    bool is_paused = has_started ? kw_module_families_phase == KW_MOVE_FROZEN : is_pausing();
    if (is_paused) return kw_key_is_shard(key) || kw_module_families_fate(key, NULL, NULL) != KW_KEY_STAYS;

    /* A write to a copy would be lost when the original is sent again, or when the copies are discarded. */
    bool is_hidden_copy = kw_module_families_phase != KW_MOVE_CLEANING && kw_module_families_hide(key);
    if (is_hidden_copy) return true;

    return !has_started && is_outdated(key);
}

struct kw_text kw_module_families_job_field(struct kw_text name) {
    return text_of(kw_family_patterns_job_field(state.to, arg_of(name)));
}

bool kw_module_families_follow(struct kw_text rule) {
    if (kw_module_families_phase != KW_MOVE_SETTLED || rule.len == 0) return false;
    if (rule.data[0] == '@') return true; /* the rule defers to the node's families */
    return kw_text_equals(kw_text_from(rule, 1), state.fields[TO]);
}

const struct kw_family_patterns *kw_module_families_patterns(void) {
    return kw_module_families_exist ? state.active : NULL;
}

struct kw_text kw_module_families_update(struct kw_arena *arena, struct kw_text key) {
    if (!kw_module_families_exist || !is_outdated(key)) return key;
    char *buffer = kw_arena_alloc(arena, 2 * kw_family_patterns_buffer_size(arg_of(key)));
    struct kw_arg name = kw_family_patterns_restore_any(state.active, arg_of(key), buffer);
    return text_of(kw_family_patterns_store(state.active, name, buffer + key.len));
}

struct kw_text kw_module_families_client_name(struct kw_arena *arena, struct kw_text key) {
    if (!kw_module_families_exist || !may_match(key)) return key;
    struct kw_arg name = kw_family_patterns_restore(state.active, arg_of(key), kw_arena_alloc(arena, key.len));
    if (!name.data) return key;
    return is_outdated(text_of(name)) ? text_of(name) : key;
}

static void update_name(rm_command *command, int position) {
    struct kw_arena arena = {0};
    kw_argument_replace(command, position, kw_module_families_update(&arena, kw_argument(command, position)));
    kw_arena_deinit(&arena);
}

/* ---- The filter */

/* A command from the primary or the AOF must never be rejected. A read on a replica can only come from a client. */
static bool may_be_replicated(rm_command *command, int flags) {
    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    if (flags & RM_IS_LOADING) return true;
    if (!(flags & RM_IS_REPLICA)) return false;
    return !info || info->may_replicate;
}

static bool is_flush(struct kw_text name) {
    return kw_text_is(name, "flushall") || kw_text_is(name, "flushdb");
}

/* Recognizes CLUSTER SETSLOT slot MIGRATING on a primary. */
static bool starts_migration(rm_command *command, int argc, int flags) {
    if (argc <= 3 || flags & RM_IS_REPLICA) return false;
    return kw_text_is(kw_argument(command, 0), "cluster") && kw_text_is(kw_argument(command, 3), "migrating");
}

/* Returns true for a command that names no keys, but must wait for the move. */
static bool disturbs_move(rm_command *command, int argc, int flags) {
    /* A flush could miss the keys that are in flight between two shards. */
    if (kw_module_families_phase == KW_MOVE_FROZEN && is_flush(kw_argument(command, 0))) return true;

    /* The move can neither read nor write some keys of a migrating slot. */
    return kw_module_families_phase >= KW_MOVE_COPYING && starts_migration(command, argc, flags);
}

/* A running script may already have written, so its outdated names are translated instead of rejected. */
static bool rejects_key(rm_command *command, int position, bool in_script) {
    if (in_script && is_outdated(kw_argument(command, position))) update_name(command, position);
    if (kw_step_server_is_in_hop) return false;
    return kw_module_families_block(kw_argument(command, position), in_script);
}

static bool rejects_keys(rm_command *command, int argc, int *slot) {
    int flags = rm.GetContextFlags(kw_context);
    if (may_be_replicated(command, flags)) return false;

    /* A slot migration also copies the keys that no client can reach. */
    struct kw_text name = kw_argument(command, 0);
    if (kw_text_is(name, "migrate") || kw_text_is(name, "restore-asking")) return false;

    rm_string **argv = rm.Calloc((size_t)argc, sizeof(rm_string *));
    for (int i = 0; i < argc; i++) argv[i] = rm.CommandFilterArgGet(command, i);
    int count = 0;
    int *positions = kw_server_catalog_keys(argv, argc, &count);

    bool may_use_paused_key = count == KW_UNKNOWN_KEYS && is_pausing();
    bool rejects = may_use_paused_key || disturbs_move(command, argc, flags);
    for (int i = 0; positions && i < count && !rejects; i++) {
        if (positions[i] <= 0 || positions[i] >= argc) continue;
        rejects = rejects_key(command, positions[i], flags & RM_IN_SCRIPT);
        if (rejects) *slot = kw_key_slot(kw_argument(command, positions[i]));
    }

    if (positions) rm.Free(positions);
    rm.Free(argv);
    return rejects && !kw_step_server_is_in_hop;
}

/* Returns false if the command can pass. Testing every argument costs less than finding the command's keys. */
static bool is_suspect(rm_command *command, int argc) {
    bool hides_keys = kw_module_families_phase >= KW_MOVE_COPYING;
    if (hides_keys) {
        if (is_pausing()) return true;
        if (kw_argument_is(command, 0, "cluster")) return true;
    }

    for (int i = 1; i < argc; i++) {
        struct kw_text text = kw_argument(command, i);
        bool starts_like_family = text.len && state.active->first_bytes[(unsigned char)text.data[0]];
        if (starts_like_family && is_outdated(text)) return true;
        if (hides_keys && kw_module_families_hide(text)) return true;
    }
    return false;
}

bool kw_module_families_filter(rm_command *command, int *slot) {
    KW_MODULE_ASSERT(kw_module_families_exist && state.active);
    int argc = rm.CommandFilterArgsCount(command);
    if (!is_suspect(command, argc)) return false;
    return rejects_keys(command, argc, slot);
}

/*
 * A proxy that has missed a change would omit the moved keys from a listing, or show their copies. A replica that has
 * missed one would report the moved keys as missing.
 *
 * A primary can be behind the proxy too, but only by a change that has renamed nothing yet. The new families are
 * recorded while all primaries are frozen. A frozen node admits no listing, because others may already show the new
 * names.
 */
static bool knows_families(uint64_t serial, uint64_t digest) {
    if (kw_module_families_phase == KW_MOVE_FROZEN) return false;
    if (state.serial && digest == state.digest) return true;
    if (kw_context_is_replica()) return serial == 0 && state.serial == 0;
    return serial >= state.serial;
}

/*
 * The server sees no write to a watched key once it has another name. If the key is missing, the move does not even
 * delete it. While the node is only draining, no other has accepted a new name yet, so a transaction can still finish.
 */
static bool is_watch_lost(struct kw_text key) {
    if (!kw_module_families_exist) return false;
    return kw_module_families_block(key, true) || is_outdated(key);
}

/* Checks and removes the keys that follow EXEC. */
static enum kw_module_families_verdict check_watched_keys(rm_command *command) {
    bool is_lost = false;
    for (int i = rm.CommandFilterArgsCount(command) - 1; i > 1; i--) {
        if (!is_lost) is_lost = is_watch_lost(kw_argument(command, i));
        rm.CommandFilterArgDelete(command, i);
    }
    return is_lost ? KW_NAMES_OUTDATED : KW_NAMES_CURRENT;
}

static bool parse_known_tag(struct kw_text tag, uint64_t *serial, uint64_t *digest) {
    if (!kw_text_skip(&tag, "KW.KNOWN:")) return false;
    if (!kw_text_read_number(&tag, INT64_MAX, serial)) return false;
    if (!kw_text_skip(&tag, ":")) return false;
    return kw_text_to_number(tag, UINT64_MAX, digest);
}

enum kw_module_families_verdict kw_module_families_check_tag(rm_command *command, struct kw_text tag) {
    if (kw_text_equals(tag, KW_TEXT("KW.WATCH:")) && kw_argument_is(command, 1, "exec"))
        return check_watched_keys(command);

    uint64_t serial, digest;
    if (!parse_known_tag(tag, &serial, &digest)) return KW_NAMES_UNTAGGED;
    return knows_families(serial, digest) ? KW_NAMES_CURRENT : KW_NAMES_OUTDATED;
}

/* ---- The state */

static const struct kw_family_patterns *index_patterns(struct kw_text encoded) {
    size_t size = kw_family_patterns_size(arg_of(encoded));
    struct kw_family_patterns *patterns = memset(kw_arena_alloc(&state.arena, size), 0, size);
    kw_family_patterns_init(patterns, arg_of(encoded));
    return patterns;
}

/*
 * A state can arrive late, from a former leader or over a connection that the leader has replaced. If "copying" took
 * effect after "frozen", a client could write to an original after its last changes were sent, and lose that write.
 */
static bool is_superseded(uint64_t serial, uint64_t step) {
    if (serial != state.serial) return serial < state.serial;
    return step < state.step;
}

/* Applies a state. Returns its serial, or 0 if it is invalid or the node has a later one. */
static uint64_t apply(const struct kw_text fields[STATE_FIELDS]) {
    uint64_t serial, step;
    unsigned phase = 0;
    while (phase < PHASES && !kw_text_is(fields[PHASE], phase_names[phase])) phase++;
    if (phase == PHASES) return 0;
    if (!kw_text_to_number(fields[SERIAL], INT64_MAX, &serial)) return 0;
    if (!kw_text_to_number(fields[STEP], INT64_MAX, &step)) return 0;
    if (serial == 0 || is_superseded(serial, step)) return 0;

    kw_module_families_phase = (enum kw_module_families_move_phase)phase;
    kw_arena_deinit(&state.arena);
    for (int i = 0; i < STATE_FIELDS; i++) state.fields[i] = kw_arena_copy(&state.arena, fields[i]);
    state.serial = serial;
    state.step = step;
    state.digest = kw_family_patterns_digest(arg_of(state.fields[LINES]));
    state.to = index_patterns(state.fields[TO]);
    state.from = phase == KW_MOVE_SETTLED ? state.to : index_patterns(state.fields[FROM]);
    state.active = phase == KW_MOVE_CLEANING ? state.to : state.from;
    kw_module_families_exist = state.from->count || state.to->count;
    return serial;
}

/* Writes the state to the function library. Each byte becomes two letters, so that none can end the Lua comment. */
static bool store(rm_context *context) {
    struct kw_arena arena = {0};
    struct kw_builder fields = {.arena = &arena}, code = {.arena = &arena};
    kw_builder_strings(&fields, (struct kw_text_list){state.fields, STATE_FIELDS});
    kw_builder_text(&code, KW_TEXT(LIBRARY_CODE));
    for (const char *at = fields.data; at < fields.data + fields.len; at++)
        kw_builder_append(&code, (char[]){(char)('a' + ((unsigned char)*at >> 4)), (char)('a' + (*at & 15))}, 2);
    uint64_t reset = kw_reset_file_read();
    if (reset) {
        char text[sizeof(RESET_FIELD "18446744073709551615")];
        kw_builder_append(&code, text, (size_t)snprintf(text, sizeof(text), RESET_FIELD "%" PRIu64, reset));
    }
    bool stored = kw_server_call_succeeded(
        rm.Call(context, "FUNCTION", "E!ccb", "LOAD", "REPLACE", code.data, code.len), "store the key families");
    stored_serial = stored ? state.serial : 0;
    if (stored) is_library_foreign = false;
    kw_arena_deinit(&arena);
    return stored;
}

/* A client may have restored the function libraries of another cluster. */
static bool is_of_this_cluster(struct kw_arena *arena, struct kw_text_list fields) {
    struct kw_text author = kw_arena_copy(arena, fields.items[AUTHOR]); /* the server needs a terminated string */
    if (!(rm.GetContextFlags(kw_context) & RM_IS_CLUSTER)) return author.len == 0;
    return author.len == RM_NODE_ID_LEN &&
           rm.GetClusterNodeInfo(kw_context, author.data, NULL, NULL, NULL, NULL) == RM_OK;
}

/* A soft reset keeps the node's ID, and any reset can fail. Success leaves the node without peers and without slots. */
static bool is_in_no_cluster(void) {
    bool is_cluster_node = rm.GetClusterSize && rm.GetContextFlags(kw_context) & RM_IS_CLUSTER;
    if (!is_cluster_node || rm.GetClusterSize() > 1) return false;
    struct kw_node_table table;
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true; /* the filter calls this for CLUSTER commands */
    bool has_table = kw_node_table_read(&table, 0, NULL);
    kw_server_call_is_running = was_calling;
    return has_table && kw_slot_set_is_empty(&table.own);
}

/* The next cluster that the node joins would adopt its families if their serial is higher, and lose sight of its keys.
 */
void kw_module_families_check_reset(void) {
    if (!kw_module_families_may_be_reset || !state.serial || !is_in_no_cluster()) return;
    kw_reset_file_write();
    is_library_foreign = stored_serial != 0;
    kw_module_families_phase = KW_MOVE_SETTLED;
    kw_module_families_exist = false;
    state.serial = stored_serial = state.fields[SERIAL].len = 0;
}

/* Otherwise, a new replica would copy the families. A replica's libraries are replaced by those of its primary. */
static void delete_foreign_library(void) {
    if (!is_library_foreign || rm.AvoidReplicaTraffic()) return;
    is_library_foreign = false;
    if (kw_context_is_replica()) return;
    (void)kw_server_call_succeeded(rm.Call(kw_context, "FUNCTION", "E!cc", "DELETE", LIBRARY),
                                   "delete the key families of the former cluster");
}

/* Returns the fields that store() has written, or none if the library is missing. Sets `reset` if it has one. */
static struct kw_text_list read_library(struct kw_arena *arena, uint64_t *reset) {
    struct kw_text list =
        kw_server_call_copy(arena, rm.Call(kw_context, "FUNCTION", "cccc", "LIST", "LIBRARYNAME", LIBRARY, "WITHCODE"));
    const char *code = memmem(list.data, list.len, LIBRARY_CODE, strlen(LIBRARY_CODE));
    if (!code) return (struct kw_text_list){0};

    const char *reset_field = strstr(code, RESET_FIELD);
    if (reset_field) *reset = strtoull(reset_field + strlen(RESET_FIELD), NULL, 10);

    struct kw_builder decoded = {.arena = arena};
    for (const char *at = code + strlen(LIBRARY_CODE); at[0] >= 'a' && at[1] >= 'a'; at += 2)
        kw_builder_append(&decoded, (char[]){(char)((at[0] - 'a') << 4 | (at[1] - 'a'))}, 1);
    return kw_reply_strings(arena, kw_builder_contents(&decoded));
}

/*
 * A power failure can undo the deletion of the library, and so can an older RDB file. A reset makes the node forget all
 * other authors, but after a soft one, it would still accept its own library.
 */
static bool predates_reset(struct kw_text author, uint64_t reset) {
    if (!kw_text_is(author, kw_node_table_own_id())) return false;
    uint64_t last_reset = kw_reset_file_read();
    return last_reset && reset != last_reset;
}

/*
 * Applies the library's state if it is new, and returns its serial. Returns 0 if the library is missing or unusable.
 * The state in memory then stays in force, and the leader stores it again.
 */
static uint64_t load_library(struct kw_arena *arena) {
    uint64_t reset = 0;
    struct kw_text_list fields = read_library(arena, &reset);
    if (fields.count != STATE_FIELDS) return 0;

    if (kw_text_equals(fields.items[SERIAL], state.fields[SERIAL])) {
        /* An atomic migration brings another primary's copy, which becomes invalid if that one leaves the cluster. */
        bool has_other_author = !kw_text_equals(fields.items[AUTHOR], state.fields[AUTHOR]);
        if (has_other_author && !kw_context_is_replica()) return 0;
        if (kw_text_equals(fields.items[STEP], state.fields[STEP])) return state.serial;
    }

    if (!is_of_this_cluster(arena, fields)) return 0;
    is_library_foreign = predates_reset(fields.items[AUTHOR], reset);
    return is_library_foreign ? 0 : apply(fields.items);
}

void kw_module_families_reload(void) {
    if (!kw_module_families_are_stale) return;
    if (is_library_foreign || kw_context_is_busy()) return;

    kw_module_families_are_stale = false; /* the filter also sees the call that reads the library */
    struct kw_arena arena = {0};
    stored_serial = load_library(&arena);
    kw_arena_deinit(&arena);

    /* The command that changes the library may not have run yet. */
    kw_module_families_are_stale = kw_server_pause_has_postponed();
}

void kw_module_families_on_loop(bool after_sleep) {
    bool has_pending_reset = kw_module_families_may_be_reset || is_library_foreign;
    if (has_pending_reset && !kw_context_is_busy()) {
        kw_module_families_check_reset();
        kw_module_families_may_be_reset = false;
        if (!after_sleep) delete_foreign_library();
    }
    kw_module_families_reload();
}

/* Locks that belong to no transaction are those of a slot migration's batch. */
static bool has_migration_batch(void) {
    for (int slot = kw_lock_index_next_slot(0); slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1))
        if (kw_lock_index_transaction_hash(slot).len == 0) return true;
    return false;
}

void kw_module_families_print_info(rm_info_context *info) {
    bool moves_keys = kw_module_families_phase == KW_MOVE_FROZEN || has_migration_batch();
    if (stored_serial) rm.InfoAddFieldLongLong(info, "families_serial", (long long)stored_serial);
    rm.InfoAddFieldLongLong(info, "move_serial", (long long)state.serial);
    rm.InfoAddFieldLongLong(info, "moves_keys", moves_keys);
    if (is_pausing()) rm.InfoAddFieldLongLong(info, "families_paused", 1);
}

uint64_t kw_module_families_serial(void) {
    return state.serial;
}

uint64_t kw_module_families_digest(void) {
    return state.digest;
}

uint64_t kw_module_families_step(void) {
    return state.step;
}

static bool is_running_change(struct kw_text from, struct kw_text to) {
    if (kw_module_families_phase == KW_MOVE_SETTLED) return false;
    return kw_text_equals(from, state.fields[FROM]) && kw_text_equals(to, state.fields[TO]);
}

/*
 * Suppose that the metadata service is backed up during a copy. The change succeeds, and the originals are deleted.
 * The service is then restored, finds the change unfinished, and asks the nodes to discard the copies, which are now
 * the only keys. A node therefore deletes one side only in the middle of that same change, and never once it has begun
 * to delete the other side, which it does in the phase `opposite`.
 */
static bool may_delete(bool is_same_change, enum kw_module_families_move_phase opposite) {
    if (!is_same_change || kw_module_families_phase < KW_MOVE_COPYING) return false;
    return kw_module_families_phase != opposite;
}

const char *kw_module_families_set(rm_context *context, const struct kw_text *args, bool *is_same_change) {
    struct kw_text fields[STATE_FIELDS] = {[AUTHOR] = {kw_node_table_own_id(), strlen(kw_node_table_own_id())}};
    for (int i = 0; i < AUTHOR; i++) fields[i] = args[i];
    *is_same_change = is_running_change(fields[FROM], fields[TO]);

    /* A node that must not delete keys settles at once, with the families that the leader wants. */
    if (kw_text_is(fields[PHASE], "discarding") && !may_delete(*is_same_change, KW_MOVE_CLEANING)) {
        fields[PHASE] = KW_TEXT("settled");
        fields[TO] = fields[FROM];
    } else if (kw_text_is(fields[PHASE], "cleaning") && !may_delete(*is_same_change, KW_MOVE_DISCARDING)) {
        fields[PHASE] = KW_TEXT("settled");
    }

    if (!apply(fields)) return KW_OTHER_FAMILIES;
    if (!store(context)) return "ERR cannot store the key families";
    return NULL;
}

/* ---- Commands */

int kw_module_families_hides_command(rm_context *context, rm_string **argv, int argc) {
    if (!kw_context_is_in_script())
        return rm.ReplyWithError(context, "ERR this command can only be called from a script");
    return argc == 2 ? rm.ReplyWithLongLong(context, kw_module_families_hide(kw_text_of(argv[1])))
                     : rm.WrongArity(context);
}

int kw_module_families_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t known;
    if (argc != 2 || !kw_string_to_number(argv[1], INT64_MAX, &known)) return rm.WrongArity(context);
    if (state.serial <= known) return rm.ReplyWithNull(context);
    rm.ReplyWithArray(context, 3);
    rm.ReplyWithLongLong(context, (long long)state.serial);
    rm.ReplyWithStringBuffer(context, state.fields[LINES].data, state.fields[LINES].len);
    return rm.ReplyWithStringBuffer(context, state.fields[RECORD].data, state.fields[RECORD].len);
}
