/*
 * An original has its old name, and its copy has the new one. A large original is followed (mover/followed_keys.h). A
 * small one is sent whole, and again after it has changed. docs/decisions/0013-families.md describes the protocol.
 *
 *   KW.MOVE SET serial step phase from to lines record   Stores the state, unless the node has a later one.
 *   KW.MOVE START serial step [node slots ...]           Names the primaries, each with a bitmap of its slots.
 *   KW.MOVE NEXT serial bytes ack                        Continues to scan, to send or to delete, by the phase.
 *   KW.MOVE APPLY serial [node id ...]                   Applies those nodes' rounds, and returns the acknowledgments.
 */
#include "module/family_move.h"

#include <stdio.h>

#include "module/families.h"
#include "module/lib/reply.h"
#include "module/mover/followed_keys.h"
#include "module/mover/foreign_keys.h"
#include "module/mover/queued_commands.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/event_markers.h"
#include "module/server/name_map.h"
#include "module/server/node_table.h"
#include "module/server/pause.h"
#include "module/txn/lock_index.h"
#include "module/txn/pending_commands.h"

#define COPY_IS_LOST    "ERR the node has been flushed or restarted"
#define COPY_IS_EVICTED "ERR the node has evicted a copy"

enum { STEP_US = 3000 };                                    /* of scanning or deleting */
enum { LARGE_BYTES = 64 << 10, WHOLE_BYTES_MAX = 1 << 20 }; /* the second is for idle strings and indivisible values */
enum { KEY_BYTES = 384, BYTES_PER_US = 20 };                /* the cost of a key, apart from its size */
enum { OTHER_KEYS_MAX = 32 };                               /* on each node; a BullMQ queue has about 20 fixed keys */
enum { FUTILE_PASSES_MAX = 3, NO_OWNER = UINT16_MAX };
enum { ORIGINALS, COPIES, SIDES };

/* This primary's keys that the change affects. After the scan, their events keep this current. */
static struct {
    struct kw_arena arena;
    rm_cursor *cursor; /* NULL until the scan starts */
    struct kw_name_map keys[SIDES];
    struct kw_name_map tombstones[SIDES]; /* the event that has removed a key, which is announced if its side remains */
    struct kw_name_map tokens;            /* the records of fencing tokens (proxy/locks/token_gate.h) */
    struct kw_name_map indivisible; /* the sizes of the large originals that are sent only while they are frozen */
    struct kw_name_map large; /* the originals to start with, so that a change that cannot follow them fails early */
    long long bytes, indivisible_bytes, largest;
    size_t other_keys;       /* see check_job() */
    struct kw_text conflict; /* a clause about a key that is in the way */
    const char *damage;      /* the error if the copies cannot be used, or NULL */
    bool is_scanned, saw_no_multi, is_applying, has_expired_field;
} found;

/* The first pass sends all originals. Each later one sends those that have changed. */
static struct {
    uint16_t owners[KW_SLOT_COUNT];
    size_t node_count, self;
    uint64_t epoch;             /* `changed` may lack the commands of this one */
    struct kw_name_map changed; /* to the epoch of the last write command that has named the key, or 1 */
    struct kw_arena arena;
    struct kw_text position; /* in `arena`; without data at the start of a pass */
    size_t passes, futile_passes, created;
    long long pass_cost, last_cost; /* in bytes, of this pass and of the previous one */
    struct kw_followed_keys_status large;
    bool is_caught_up;
} sending;

static void note_changed(struct kw_text name) {
    if (!kw_name_map_get(&sending.changed, name)) (void)kw_name_map_set(&sending.changed, name, 1);
}

static bool argument_moves(rm_command *command, int position) {
    return kw_module_families_fate(kw_argument(command, position), NULL, NULL) == KW_KEY_MOVES;
}

/* Marks the originals among all of the command's arguments as changed. */
static void note_arguments(rm_command *command) {
    for (int i = 1; i < rm.CommandFilterArgsCount(command); i++)
        if (argument_moves(command, i))
            (void)kw_name_map_set(&sending.changed, kw_argument(command, i), kw_queued_commands_epoch);
}

/*
 * Marks the originals among the command's keys as changed. A value that only looks like one must not count. A missing
 * original deletes its copy, which in a forced change can be a client's key that already had the new name.
 */
static void note_written_keys(rm_command *command) {
    int argc = rm.CommandFilterArgsCount(command), first = 1, count = 0;
    while (first < argc && !argument_moves(command, first)) first++;
    if (first == argc) return; /* finding a command's keys costs more than testing every argument */

    rm_string **argv = rm.Calloc((size_t)argc, sizeof(rm_string *));
    for (int i = 0; i < argc; i++) argv[i] = rm.CommandFilterArgGet(command, i);
    int *positions = kw_server_catalog_keys(argv, argc, &count);
    if (count == KW_UNKNOWN_KEYS) note_arguments(command);
    for (int i = 0; positions && i < count; i++) {
        if (positions[i] < first || positions[i] >= argc || !argument_moves(command, positions[i])) continue;
        (void)kw_name_map_set(&sending.changed, kw_argument(command, positions[i]), kw_queued_commands_epoch);
    }
    if (positions) rm.Free(positions);
    rm.Free(argv);
}

/*
 * Every write command counts as a change, because some send no event, such as XACK and VADD. This includes the calls of
 * scripts and transactions. The key positions of another module's commands are not trusted.
 */
static void note_command(rm_command *command) {
    if (found.is_applying) return;
    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    bool may_write = !info || (info->writes && !info->is_own);
    if (may_write && (!info || info->is_from_module))
        note_arguments(command);
    else if (may_write)
        note_written_keys(command);
}

static const struct kw_follower follower = {
    .on_drop = note_changed, .on_command = note_command, .large_bytes = LARGE_BYTES};

static bool is_sending(void) {
    return kw_followed_keys_owner == &follower;
}

static void stop_sending(void) {
    if (is_sending()) kw_followed_keys_stop();
    kw_name_map_deinit(&sending.changed);
    kw_arena_deinit(&sending.arena);
    memset(&sending, 0, sizeof(sending));
}

void kw_family_move_reset(void) {
    stop_sending();
    if (found.cursor) rm.ScanCursorDestroy(found.cursor);
    for (int side = 0; side < SIDES; side++) {
        kw_name_map_deinit(&found.keys[side]);
        kw_name_map_deinit(&found.tombstones[side]);
    }
    kw_name_map_deinit(&found.tokens);
    kw_name_map_deinit(&found.indivisible);
    kw_name_map_deinit(&found.large);
    kw_arena_deinit(&found.arena);
    memset(&found, 0, sizeof(found));
}

static int hidden_side(void) {
    return kw_module_families_phase == KW_MOVE_CLEANING ? ORIGINALS : COPIES;
}

long long kw_family_move_count_hidden(void) {
    return kw_module_families_phase >= KW_MOVE_COPYING ? (long long)found.keys[hidden_side()].count : 0;
}

/* ---- Events */

static void note_conflict(struct kw_text name, struct kw_text why) {
    enum { SHOWN = 128 };
    if (found.conflict.len) return;
    struct kw_text shown = {name.data, name.len < SHOWN ? name.len : SHOWN};
    found.conflict = kw_arena_join(&found.arena, KW_LIST(KW_TEXT("the existing key '"), shown, KW_TEXT("' "), why));
}

/* Returns the key's side, or SIDES if it does not matter. */
static int note_key(struct kw_text name, bool exists) {
    enum kw_key_fate fate = kw_module_families_fate(name, NULL, NULL);
    int side = fate == KW_KEY_MOVES ? ORIGINALS : fate == KW_KEY_ARRIVES ? COPIES : SIDES;
    struct kw_text rest = name;
    if (kw_module_families_phase > KW_MOVE_FROZEN && side != hidden_side()) return SIDES;
    if (kw_text_skip(&rest, "keyway:fence:{")) (void)kw_name_map_set(&found.tokens, name, exists);
    if (exists && (fate == KW_KEY_REJECTED || (side == COPIES && !is_sending())))
        note_conflict(name, KW_TEXT("would be replaced or become inaccessible"));
    if (side != SIDES) (void)kw_name_map_set(&found.keys[side], name, exists);
    return side;
}

static struct kw_text event_name(uintptr_t type) {
    return type == RM_ON_EVICTED ? KW_TEXT("evicted") : type ? KW_TEXT("expired") : KW_TEXT("");
}

/* Fields expire in a copy as they do in its original. An eviction during the pause counts as that of the key. */
static void check_damage(struct kw_text name, int side, int type, const char *event) {
    bool is_expiration = type == RM_ON_EXPIRED || (found.has_expired_field && strcmp(event, "del") == 0);
    found.has_expired_field = strcmp(event, "hexpired") == 0;
    if (is_expiration || found.has_expired_field || found.is_applying ||
        (type == RM_ON_EVICTED && kw_module_families_phase == KW_MOVE_FROZEN))
        return;
    if (side == COPIES) found.damage = type == RM_ON_EVICTED ? COPY_IS_EVICTED : "ERR a copy was modified";
    if (side == ORIGINALS && sending.owners[kw_key_slot(name)] != sending.self)
        found.damage = "ERR a slot has migrated";
}

/* The server calls this before it publishes the notification. */
static int on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    if (!found.cursor) return RM_OK;
    struct kw_text name = kw_text_of(key);
    bool is_lost = strcmp(event, "expired") == 0 || type == RM_ON_EVICTED; /* Valkey has one type for keys and fields */
    int side = note_key(name, !is_lost && strcmp(event, "del") != 0 && strcmp(event, "rename_from") != 0);
    if (side == SIDES || kw_module_families_phase < KW_MOVE_COPYING) return RM_OK;
    if (is_sending()) check_damage(name, side, type, event);
    if (is_sending() && side == ORIGINALS) note_changed(name);
    sending.created += type == RM_ON_NEW && side == ORIGINALS;
    bool is_internal = side == hidden_side() || (is_lost && kw_module_families_phase == KW_MOVE_FROZEN);
    if (is_internal && is_lost && kw_module_families_phase <= KW_MOVE_FROZEN)
        (void)kw_name_map_set(&found.tombstones[side], name, (uintptr_t)type);
    if (is_internal && (is_lost || !found.is_applying) && rm.GetNotifyKeyspaceEvents() & type) {
        struct kw_arena arena = {0};
        kw_event_markers_publish(context, kw_arena_join(&arena, KW_LIST(KW_TEXT("defer "), name)));
        kw_arena_deinit(&arena);
    }
    return RM_OK;
}

static void announce_tombstones(rm_context *context, struct kw_arena *arena, int side) {
    struct kw_text name;
    if (rm.GetNotifyKeyspaceEvents()) kw_event_markers_publish(context, KW_TEXT("end"));
    for (uintptr_t type; (type = kw_name_map_pop(&found.tombstones[side], arena, &name));) {
        rm_string *key = kw_string_new(name);
        rm.NotifyKeyspaceEvent(context, (int)type, event_name(type).data, key);
        rm.FreeString(NULL, key);
    }
}

/* ---- Finding the keys */

struct key_info {
    long long bytes, expiry_ms;
    int type;
    bool is_large, is_indivisible; /* at most one of them */
};

static struct key_info inspect(rm_context *context, struct kw_part *part, struct kw_text name) {
    rm_string *string = kw_string_new(name);
    rm_key *key = rm.OpenKey(context, string, RM_OPEN_WRITE | RM_OPEN_NO_TOUCH); /* a read would count as a miss */
    struct key_info info = {.type = rm.KeyType(key)};
    if (info.type != RM_TYPE_EMPTY) info.expiry_ms = rm.GetAbsExpire(key);
    rm.CloseKey(key);
    rm.FreeString(NULL, string);
    info.bytes = info.type == RM_TYPE_EMPTY ? 0 : kw_part_value_size(part, name, 2LL * LARGE_BYTES);
    info.is_large = info.bytes > (info.type == RM_TYPE_STRING && !sending.passes ? WHOLE_BYTES_MAX : LARGE_BYTES) &&
                    kw_part_value_type_of(part, name);
    info.is_indivisible = !info.is_large && info.bytes > WHOLE_BYTES_MAX;
    long long bytes = info.is_indivisible ? info.bytes : 0;
    found.indivisible_bytes += bytes - (long long)kw_name_map_set(&found.indivisible, name, (uintptr_t)bytes);
    if (bytes > found.largest) found.largest = bytes;
    return info;
}

/* Only a queue's few fixed keys have the same shape as its jobs, unless it shares its prefix. */
static void check_job(struct kw_part *part, struct kw_text name, int type) {
    struct kw_text field = kw_module_families_job_field(name);
    if (type == RM_TYPE_EMPTY || !field.data) return;
    struct kw_text_list query = KW_LIST(KW_TEXT("HEXISTS"), name, field);
    bool is_job = type == RM_TYPE_HASH && kw_reply_head(part->call(part->arena, query, 0)).integer != 0;
    if (!is_job && ++found.other_keys > OTHER_KEYS_MAX)
        note_conflict(name, KW_TEXT("and many like it are named like jobs, but are not jobs"));
}

static void on_scanned(rm_context *context KW_UNUSED, rm_string *name, rm_key *key KW_UNUSED, void *originals) {
    if (note_key(kw_text_of(name), true) == ORIGINALS && kw_module_families_phase == KW_MOVE_SCANNING)
        kw_builder_push(originals, kw_arena_copy(((struct kw_builder *)originals)->arena, kw_text_of(name)));
}

/* Appends the new slot and the size of each original to `sizes`, each followed by a space. */
static void scan(rm_context *context, struct kw_builder *sizes) {
    struct kw_builder originals = {.arena = sizes->arena};
    struct kw_part part = kw_transfer_part(sizes->arena, 0);
    if (!found.cursor) found.cursor = rm.ScanCursorCreate();
    for (uint64_t end_us = kw_server_clock_us() + STEP_US; !found.is_scanned && kw_server_clock_us() < end_us;
         originals.len = 0) {
        found.is_scanned = !rm.Scan(context, found.cursor, on_scanned, &originals);
        for (size_t i = 0; i < kw_builder_list(&originals).count; i++) {
            struct kw_text name = kw_builder_list(&originals).items[i];
            struct key_info info = inspect(context, &part, name);
            check_job(&part, name, info.type);
            found.bytes += info.bytes;
            (void)kw_name_map_set(&found.large, name, info.is_large);
            char text[48];
            (void)kw_module_families_fate(name, sizes->arena, &name);
            kw_builder_append(sizes, text,
                              (size_t)snprintf(text, sizeof(text), "%d %lld ", kw_key_slot(name), info.bytes));
        }
    }
}

static bool is_blocked(struct kw_text name) {
    return kw_module_families_phase == KW_MOVE_COPYING ? kw_module_families_hide(name)
                                                       : kw_module_families_block(name, false);
}

/* Returns true if something that has passed the filter may still use a key that is now blocked. */
static bool is_busy(rm_context *context, struct kw_arena *arena) {
    if (kw_pending_commands_unblock_all(context, is_blocked) < 0 || kw_server_pause_has_postponed()) return true;
    for (int slot = kw_lock_index_next_slot(0); slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1)) {
        struct kw_text hash = kw_lock_index_transaction_hash(slot);
        struct kw_text_list keys =
            kw_reply_strings(arena, kw_server_call_copy(arena, rm.Call(context, "HKEYS", "b", hash.data, hash.len)));
        for (size_t i = 0; i < keys.count; i++)
            if (is_blocked(keys.items[i])) return true;
    }
    if (!found.saw_no_multi) found.saw_no_multi = !kw_server_client_list_may_have_multi();
    return !found.saw_no_multi;
}

/* ---- Sending */

/* A transaction can suspend the expiration of a key that it has locked. */
static bool is_locked(struct kw_text name) {
    if (!kw_lock_index_has_slot(kw_key_slot(name))) return false;
    rm_string *key = kw_string_new(name);
    bool result = kw_lock_index_has_key(kw_key_slot(name), key);
    rm.FreeString(NULL, key);
    return result;
}

/* Returns false if the key must be sent later. A key in another node's slot is a leftover. */
static bool send_key(rm_context *context, struct kw_part *part, struct kw_text name) {
    if (sending.owners[kw_key_slot(name)] != sending.self || kw_followed_keys_contain(name)) return true;
    struct kw_transfer_entry entry = {.tag = KW_TEXT("")};
    struct key_info info = inspect(context, part, name);
    (void)kw_module_families_fate(name, part->arena, &entry.copy);
    size_t target = sending.owners[kw_key_slot(entry.copy)];
    if (target == NO_OWNER) found.damage = "ERR no shard owns the new slot of a key";
    if (info.is_large) {
        kw_followed_keys_add(name, entry.copy, target, info.bytes);
        part->budget -= LARGE_BYTES / 4;
        sending.large.is_ready = false;
        sending.large.unread_bytes += info.bytes;
        return true;
    }
    if (is_locked(name) || (info.is_indivisible && kw_module_families_phase != KW_MOVE_FROZEN)) return false;
    struct kw_text payload =
        kw_reply_string(info.type == RM_TYPE_EMPTY ? KW_TEXT("") : kw_part_call(part, KW_LIST(KW_TEXT("DUMP"), name)));
    if (part->error.len) return false;
    struct kw_text expiry = kw_arena_integer(part->arena, info.expiry_ms < 0 ? 0 : info.expiry_ms);
    part->steps.len = 0;
    kw_builder_strings(&part->steps,
                       payload.len ? KW_LIST(KW_TEXT("RESTORE"), expiry, payload, KW_TEXT("REPLACE"), KW_TEXT("ABSTTL"))
                                   : KW_LIST(KW_TEXT("UNLINK")));
    /* RESTORE discards an expired value without an event. */
    entry.event = event_name(!payload.len         ? kw_name_map_get(&found.tombstones[ORIGINALS], name)
                             : info.expiry_ms < 0 ? 0
                                                  : RM_ON_EXPIRED);
    entry.steps = kw_builder_contents(&part->steps);
    kw_transfer_add(target, &entry);
    part->budget -= info.bytes;
    return true;
}

/* Continues the pass, and returns true at its end. */
static bool continue_pass(rm_context *context, struct kw_part *part) {
    const struct kw_name_map *names = sending.passes ? &sending.changed : &found.keys[ORIGINALS];
    struct kw_text name = sending.position.data ? kw_arena_copy(part->arena, sending.position) : sending.position;
    bool has_ended = false;
    sending.pass_cost += part->budget;
    while (part->budget > 0 && !part->error.len && !(has_ended = !kw_name_map_next(names, part->arena, &name))) {
        part->budget -= KEY_BYTES;
        if (!send_key(context, part, name))
            note_changed(name);
        else if (kw_name_map_get(&sending.changed, name) <= kw_queued_commands_settled)
            (void)kw_name_map_set(&sending.changed, name, 0);
    }
    sending.pass_cost -= part->budget;
    kw_arena_reset(&sending.arena);
    sending.position = has_ended || !name.data ? (struct kw_text){0} : kw_arena_copy(&sending.arena, name);
    if (!has_ended) return false;
    sending.futile_passes += sending.passes++ && sending.pass_cost > sending.last_cost / 4 * 3;
    sending.last_cost = sending.pass_cost;
    sending.pass_cost = 0;
    return true;
}

/* New large keys may never stop arriving. */
static bool is_copied(void) {
    return sending.passes > 0 && sending.large.unread_bytes <= WHOLE_BYTES_MAX;
}

/* New keys add to the budget, so that a pass gets ahead of them. */
static void send_round(rm_context *context, struct kw_arena *arena, long long budget, struct kw_text ack) {
    bool is_frozen = kw_module_families_phase == KW_MOVE_FROZEN;
    long long bonus = 2LL * KEY_BYTES * (long long)sending.created;
    struct kw_part part = kw_transfer_part(arena, budget);
    sending.large = kw_followed_keys_read(
        &part, ack, (struct kw_followed_keys_mode){.is_locked = is_frozen, .sets_expiry = is_frozen});
    part.budget = (part.budget > budget / 2 ? part.budget : budget / 2) + (bonus < budget ? bonus : budget);
    for (struct kw_text name; part.budget > 0 && kw_name_map_pop(&found.large, arena, &name); part.budget -= KEY_BYTES)
        (void)send_key(context, &part, name);
    sending.created = 0;
    sending.is_caught_up = false;
    for (bool has_budget = sending.epoch <= kw_queued_commands_settled; has_budget && !sending.is_caught_up;) {
        bool is_whole_pass = sending.passes && !sending.position.data;
        has_budget = continue_pass(context, &part);
        sending.is_caught_up = has_budget && is_whole_pass;
    }
    if (sending.is_caught_up) sending.futile_passes = 0;
    if (sending.large.has_failed || part.error.len) found.damage = "ERR a key cannot be read";
    if (is_frozen)
        sending.is_caught_up &= sending.large.is_ready && sending.changed.count == 0;
    else
        sending.is_caught_up = is_copied() && (sending.is_caught_up || sending.futile_passes >= FUTILE_PASSES_MAX);
    kw_transfer_send();
}

static bool start_sending(struct kw_arena *arena, const struct kw_text *args, size_t count) {
    struct kw_builder nodes = {.arena = arena};
    stop_sending();
    memset(sending.owners, UINT8_MAX, sizeof(sending.owners));
    sending.self = sending.node_count = count / 2;
    for (size_t i = 0; i < sending.node_count; i++) {
        struct kw_text node = args[2 * i], slots = args[2 * i + 1];
        if (slots.len != KW_SLOT_COUNT / 8) return false; /* one bit for each slot */
        if (kw_text_is(node, kw_node_table_own_id())) sending.self = i;
        for (int slot = 0; slot < KW_SLOT_COUNT; slot++)
            if ((uint8_t)slots.data[slot / 8] >> slot % 8 & 1) sending.owners[slot] = (uint16_t)i;
        kw_builder_push(&nodes, node);
    }
    for (struct kw_text name = {0}; kw_name_map_next(&found.tombstones[ORIGINALS], arena, &name);) note_changed(name);
    sending.epoch = kw_queued_commands_epoch;
    found.damage = NULL;
    return sending.self < sending.node_count && kw_followed_keys_start(&follower, kw_builder_list(&nodes));
}

/* ---- Receiving and deleting */

static void apply_entry(rm_context *context KW_UNUSED, struct kw_part *part, const struct kw_transfer_entry *entry) {
    if (!kw_module_families_hide(entry->copy)) part->error = KW_TEXT("-ERR invalid part\r\n");
    kw_part_apply(part, entry->copy, entry->steps);
    uintptr_t type = kw_text_is(entry->event, "evicted") ? RM_ON_EVICTED : RM_ON_EXPIRED;
    bool is_lost = entry->event.len && !kw_name_map_get(&found.keys[COPIES], entry->copy);
    if (kw_name_map_set(&found.tombstones[COPIES], entry->copy, is_lost ? type : 0) && entry->tag.len)
        part->error = KW_TEXT("-ERR it has expired, or was evicted\r\n");
}

/* The markers keep the copies out of the clients' keyspace notifications. */
static int apply_rounds(rm_context *context, const struct kw_text *args, size_t count) {
    if (rm.GetNotifyKeyspaceEvents()) kw_event_markers_publish(context, KW_TEXT("mute"));
    found.is_applying = true;
    rm.ReplyWithArray(context, (long)count / 2);
    for (size_t i = 0; i + 1 < count; i += 2) kw_transfer_apply(context, args[i], args[i + 1], apply_entry);
    found.is_applying = false;
    if (rm.GetNotifyKeyspaceEvents()) kw_event_markers_publish(context, KW_TEXT("end"));
    return RM_OK;
}

/* Removes some names from the map, and with `deletes` their keys. Returns true if it is empty. */
static bool drain(rm_context *context, struct kw_arena *arena, struct kw_name_map *names, bool deletes) {
    struct kw_text name;
    for (uint64_t end_us = kw_server_clock_us() + STEP_US;
         kw_server_clock_us() < end_us && kw_name_map_pop(names, arena, &name);)
        if (deletes) kw_foreign_keys_unlink(context, name);
    return names->count == 0;
}

/* ---- The command */

/* meta/families/round.c reads these fields. */
static int reply_with_progress(rm_context *context, struct kw_arena *arena, bool is_done, struct kw_text sizes) {
    enum kw_module_families_move_phase phase = kw_module_families_phase;
    bool awaits_clients =
        phase == KW_MOVE_COPYING ? !is_sending() : phase == KW_MOVE_DRAINING || phase == KW_MOVE_FROZEN;
    long long backlog = sending.is_caught_up && phase == KW_MOVE_COPYING ? sending.last_cost : 0;
    const long long numbers[] = {is_done,
                                 awaits_clients
                                     ? is_busy(context, arena)
                                     : is_sending() && kw_queued_commands_epoch > kw_queued_commands_settled + 1,
                                 is_copied(),
                                 (long long)found.keys[ORIGINALS].count,
                                 (long long)found.keys[COPIES].count,
                                 found.bytes,
                                 found.largest,
                                 (found.indivisible_bytes + sending.large.waiting_bytes + backlog) / BYTES_PER_US};
    struct kw_builder targets = {.arena = arena};
    for (size_t i = 0; is_sending() && i < sending.node_count; i++)
        kw_builder_append(&targets, kw_transfer_has_entries(i) ? "1" : "0", 1);
    const struct kw_text texts[] = {found.conflict, sizes, kw_transfer_id(), kw_builder_contents(&targets)};
    rm.ReplyWithArray(context, (long)(KW_ARRAY_LEN(numbers) + KW_ARRAY_LEN(texts)));
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) rm.ReplyWithLongLong(context, numbers[i]);
    for (size_t i = 0; i < KW_ARRAY_LEN(texts); i++)
        rm.ReplyWithStringBuffer(context, texts[i].len ? texts[i].data : "", texts[i].len);
    return RM_OK;
}

/* The leader knows only of its own slot migrations. */
static bool has_migrating_slot(void) {
    struct kw_node_table table;
    if (!kw_node_table_read(&table, 0, NULL)) return false;
    kw_slot_set_intersect(&table.migrating, &table.own);
    return !kw_slot_set_is_empty(&table.migrating);
}

static int set_state(rm_context *context, struct kw_arena *arena, const struct kw_text *args) {
    enum kw_module_families_move_phase before = kw_module_families_phase;
    bool is_same_change;
    const char *error = kw_module_families_set(context, args, &is_same_change);
    enum kw_module_families_move_phase phase = kw_module_families_phase;
    if (error) return rm.ReplyWithError(context, error);
    if (phase > KW_MOVE_FROZEN) stop_sending();
    if (before >= KW_MOVE_COPYING && phase != KW_MOVE_FROZEN && (phase != KW_MOVE_SETTLED || before <= KW_MOVE_FROZEN))
        announce_tombstones(context, arena, !hidden_side());
    if (!is_same_change || phase <= KW_MOVE_SCANNING) kw_family_move_reset();
    for (struct kw_text name = {0};
         before == KW_MOVE_FROZEN && phase < before && kw_name_map_next(&found.tombstones[COPIES], arena, &name);)
        if (kw_name_map_get(&found.tombstones[COPIES], name) == RM_ON_EVICTED) found.damage = COPY_IS_EVICTED;
    if (phase != before && before < KW_MOVE_DRAINING) found.saw_no_multi = false;
    sending.is_caught_up = false;
    if (phase >= KW_MOVE_SCANNING && phase <= KW_MOVE_FROZEN && has_migrating_slot())
        return rm.ReplyWithError(context, "ERR a slot migration is in progress");
    return reply_with_progress(context, arena, false, KW_TEXT(""));
}

/* A key's new slot may still list a token that its old slot knew to be stale. Without a record, tokens are verified. */
static int run_next(rm_context *context, struct kw_arena *arena, long long budget, struct kw_text ack) {
    struct kw_builder sizes = {.arena = arena};
    if (kw_module_families_phase == KW_MOVE_SETTLED) return reply_with_progress(context, arena, true, KW_TEXT(""));
    if (!kw_followed_keys_subscribe(on_key_event)) return rm.ReplyWithError(context, "ERR cannot follow the keys");
    scan(context, &sizes);
    bool is_done = found.is_scanned;
    if (kw_module_families_phase > KW_MOVE_FROZEN) {
        is_done &= drain(context, arena, &found.keys[hidden_side()], true) &&
                   drain(context, arena, &found.keys[!hidden_side()], false);
    } else if (budget > 0 && (found.is_scanned || !is_sending())) {
        enum kw_transfer_round round = is_sending() ? kw_transfer_advance(ack) : KW_TRANSFER_ROUND_LOST;
        if (round == KW_TRANSFER_ROUND_LOST) return rm.ReplyWithError(context, COPY_IS_LOST);
        if (round == KW_TRANSFER_ROUND_NEW) send_round(context, arena, budget, ack);
        if (found.damage) return rm.ReplyWithError(context, found.damage);
        is_done = (kw_module_families_phase != KW_MOVE_FROZEN || drain(context, arena, &found.tokens, true)) &&
                  sending.is_caught_up;
    }
    return reply_with_progress(context, arena, is_done, kw_builder_contents(&sizes));
}

/*
 * Starting again forgets which keys have changed. Suppose that a connection breaks, the leader repeats the command, and
 * the first one arrives in the middle of the copy. A key that was copied and has just been deleted would keep its copy,
 * and return under its new name. The leader sets a new state for each attempt, so such a command has an earlier step.
 */
static int run_start(rm_context *context, struct kw_arena *arena, uint64_t step, const struct kw_text *owners,
                     size_t count) {
    if (step < kw_module_families_step()) return rm.ReplyWithError(context, KW_OTHER_FAMILIES);
    bool has_transfers = kw_module_families_phase >= KW_MOVE_COPYING && kw_module_families_phase <= KW_MOVE_FROZEN;
    if (!has_transfers || !start_sending(arena, owners, count)) return rm.ReplyWithError(context, "ERR syntax error");
    return rm.ReplyWithSimpleString(context, "OK");
}

static int run_move(rm_context *context, struct kw_arena *arena, struct kw_text_list args) {
    const struct kw_text *argv = args.items, action = argv[1];
    size_t argc = args.count;
    uint64_t serial, budget, step;
    if (kw_text_is(action, "set") && argc == 2 + KW_MODULE_FAMILIES_ARGUMENTS)
        return set_state(context, arena, argv + 2);
    if (!kw_text_to_number(argv[2], INT64_MAX, &serial) || serial != kw_module_families_serial())
        return rm.ReplyWithError(context, KW_OTHER_FAMILIES);
    /* The leader retries this error. A round would fail on its first key, and the change would start over in vain. */
    if (kw_module_families_phase != KW_MOVE_SETTLED && kw_module_families_phase <= KW_MOVE_FROZEN &&
        kw_node_table_is_cluster_down())
        return rm.ReplyWithError(context, "CLUSTERDOWN the node does not serve its keys yet");
    if (kw_text_is(action, "next") && argc == 5 && kw_text_to_number(argv[3], INT32_MAX, &budget))
        return run_next(context, arena, (long long)budget, argv[4]);
    if (kw_text_is(action, "apply"))
        return is_sending() ? apply_rounds(context, argv + 3, argc - 3) : rm.ReplyWithError(context, COPY_IS_LOST);
    if (kw_text_is(action, "start") && argc > 3 && kw_text_to_number(argv[3], INT64_MAX, &step))
        return run_start(context, arena, step, argv + 4, argc - 4);
    return rm.ReplyWithError(context, "ERR syntax error");
}

int kw_family_move_command(rm_context *context, rm_string **argv, int argc) {
    return argc < 3 ? rm.WrongArity(context) : kw_transfer_command(context, argv, argc, run_move);
}
