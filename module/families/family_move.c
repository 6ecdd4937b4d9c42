/*
 * A primary's part in a change of the key families. The metadata leader (meta/families/mover.c) sets the phase, and
 * asks for a few milliseconds of work at a time. families.c keeps clients away from the keys that they must not use.
 *
 * An original has its old name, and its copy has the new one. These are the two sides of a change. The node scans for
 * both, and then sends each original to the owner of its new slot (mover/transfer.h). A large original is followed
 * (mover/followed_keys.h). A small one is sent whole, and again after it has changed. In the end, the node deletes the
 * side that is hidden: the originals after a success, or the copies after a failure.
 *
 * Everything here is in memory. After a restart or a flush, or if a copy is damaged, the node replies with ERR, and the
 * leader starts over. docs/internals/families.md has the safety argument.
 *
 *   KW.MOVE SET serial step phase from to lines record   Stores the state, unless the node has a later one.
 *   KW.MOVE START serial step [node slots ...]           Names the primaries, each with a bitmap of its slots.
 *   KW.MOVE NEXT serial bytes ack                        Continues to scan, to send or to delete, by the phase.
 *   KW.MOVE APPLY serial [node id ...]                   Applies those nodes' rounds, and returns the acknowledgments.
 */
#include "module/families/family_move.h"

#include <inttypes.h>
#include <stdio.h>

#include "module/batch/node/key_ages.h"
#include "module/batch/node/part_index.h"
#include "module/families/families.h"
#include "module/lib/reply.h"
#include "module/mover/followed_keys.h"
#include "module/mover/foreign_keys.h"
#include "module/mover/key_changes.h"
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
#include "module/txn/node/lock_index.h"
#include "module/txn/node/pending_commands.h"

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
    bool is_scanned;
    bool saw_no_multi;      /* at some point since the keys were blocked, no client was inside MULTI */
    bool is_applying;       /* the current writes are the move's own */
    bool has_lost_fields;   /* an original or a copy has had such an expiration */
    bool has_expired_field; /* the previous event was the expiration of a hash field */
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

static bool is_frozen(void) {
    return kw_module_families_phase == KW_MOVE_FROZEN;
}

static bool is_deleting(void) {
    return kw_module_families_phase > KW_MOVE_FROZEN;
}

/* Returns true if a change is running, and the node has not been told its outcome. */
static bool is_undecided(void) {
    return kw_module_families_phase != KW_MOVE_SETTLED && !is_deleting();
}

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
    if (!kw_key_changes_may_write(info)) return;

    if (!info || info->is_from_module)
        note_arguments(command);
    else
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

static int visible_side(void) {
    return hidden_side() == COPIES ? ORIGINALS : COPIES;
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

static int side_of(enum kw_key_fate fate) {
    if (fate == KW_KEY_MOVES) return ORIGINALS;
    if (fate == KW_KEY_ARRIVES) return COPIES;
    return SIDES;
}

/* Before the copy starts, a key that has a new name can only be a client's. */
static bool is_in_the_way(enum kw_key_fate fate) {
    if (fate == KW_KEY_ARRIVES) return !is_sending();
    return fate == KW_KEY_REJECTED;
}

/* Records whether a key exists. Returns its side, or SIDES if it does not matter. */
static int note_key(struct kw_text name, bool exists) {
    enum kw_key_fate fate = kw_module_families_fate(name, NULL, NULL);
    int side = side_of(fate);
    if (is_deleting() && side != hidden_side()) return SIDES;

    struct kw_text rest = name;
    bool is_token_record = kw_text_skip(&rest, "keyway:fence:{");
    if (is_token_record) (void)kw_name_map_set(&found.tokens, name, exists);

    if (exists && is_in_the_way(fate)) note_conflict(name, KW_TEXT("would be replaced or become inaccessible"));
    if (side != SIDES) (void)kw_name_map_set(&found.keys[side], name, exists);
    return side;
}

/* `type` is the value of a tombstone, or 0 if there is none. */
static struct kw_text event_name(uintptr_t type) {
    if (type == 0) return KW_TEXT("");
    return type == RM_ON_EVICTED ? KW_TEXT("evicted") : KW_TEXT("expired");
}

/*
 * A source sends a key again only if the original changes. If the target evicted the copy and the move went on, the
 * source would delete the only value. Any unexpected event of a copy therefore fails the attempt.
 */
static void check_damage(struct kw_text name, int side, int type, const char *event) {
    bool lost_last_field = found.has_expired_field && strcmp(event, "del") == 0;
    found.has_expired_field = strcmp(event, "hexpired") == 0;

    /* A copy and its fields expire as the original does. */
    bool is_expiration = type == RM_ON_EXPIRED || found.has_expired_field || lost_last_field;
    if (is_expiration) return;
    if (found.is_applying) return;

    /* While the keys are frozen, an eviction of either side counts as that of the key. */
    if (type == RM_ON_EVICTED && is_frozen()) return;

    if (side == COPIES)
        found.damage = type == RM_ON_EVICTED ? COPY_IS_EVICTED : "ERR a copy was modified";
    else if (sending.owners[kw_key_slot(name)] != sending.self)
        found.damage = "ERR a slot has migrated";
}

/* Tells the proxies to drop the notification that the server is about to publish. */
static void suppress_notification(rm_context *context, struct kw_text name, int type) {
    if (!(rm.GetNotifyKeyspaceEvents() & type)) return;

    struct kw_arena arena = {0};
    kw_event_markers_publish(context, kw_arena_join(&arena, KW_LIST(KW_TEXT("defer "), name)));
    kw_arena_deinit(&arena);
}

/*
 * A key can expire under both names, but clients must hear of it once. The node withholds the notification of a hidden
 * or frozen key, and keeps a tombstone. Only the side that remains announces its tombstones.
 */
static void withhold_loss(rm_context *context, struct kw_text name, int side, int type) {
    if (side != hidden_side() && !is_frozen()) return;

    if (!is_deleting()) (void)kw_name_map_set(&found.tombstones[side], name, (uintptr_t)type);
    suppress_notification(context, name, type);
}

/*
 * A hash field expires under both names, at slightly different times. If the new names take effect in between, clients
 * hear of it twice or never. There are no tombstones for fields, so the proxies close their subscribers instead.
 */
static void note_expired_field(rm_context *context, int type) {
    if (!(rm.GetNotifyKeyspaceEvents() & type)) return;
    if (kw_module_families_phase == KW_MOVE_CLEANING && !found.has_lost_fields)
        kw_event_markers_publish(context, KW_TEXT("unsure"));
    found.has_lost_fields = true;
}

/* Tells the proxies from where on the notifications have the new names. */
static void announce_names(rm_context *context) {
    char text[64];
    if (!rm.GetNotifyKeyspaceEvents()) return;
    int length = snprintf(text, sizeof(text), "families %" PRIu64 " %" PRIu64, kw_module_families_serial(),
                          kw_module_families_digest());
    kw_event_markers_publish(context, (struct kw_text){text, (size_t)length});
    if (found.has_lost_fields) kw_event_markers_publish(context, KW_TEXT("unsure"));
}

/* The server calls this before it publishes the notification. */
static int on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    if (!found.cursor) return RM_OK;

    struct kw_text name = kw_text_of(key);
    bool is_lost = strcmp(event, "expired") == 0 || type == RM_ON_EVICTED; /* Valkey has one type for keys and fields */
    bool is_gone = is_lost || strcmp(event, "del") == 0 || strcmp(event, "rename_from") == 0;
    int side = note_key(name, !is_gone);
    if (side == SIDES || kw_module_families_phase < KW_MOVE_COPYING) return RM_OK;

    if (is_sending()) check_damage(name, side, type, event);
    if (strcmp(event, "hexpired") == 0) note_expired_field(context, type);
    if (side == ORIGINALS) {
        if (is_sending()) note_changed(name);
        if (type == RM_ON_NEW) sending.created++;
    }

    if (is_lost)
        withhold_loss(context, name, side, type);
    else if (side == hidden_side() && !found.is_applying) /* apply_rounds() has muted its own writes */
        suppress_notification(context, name, type);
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

/* The first pass sends longer strings whole. A later pass sees only those that clients are changing. */
static long long large_threshold_bytes(int type) {
    if (type == RM_TYPE_STRING && sending.passes == 0) return WHOLE_BYTES_MAX;
    return LARGE_BYTES;
}

/* Measures an original, and updates the totals of the indivisible ones. */
static struct key_info inspect(rm_context *context, struct kw_part *part, struct kw_text name) {
    rm_string *string = kw_string_new(name);
    rm_key *key = rm.OpenKey(context, string, RM_OPEN_WRITE | RM_OPEN_NO_TOUCH); /* a read would count as a miss */
    struct key_info info = {.type = rm.KeyType(key)};
    if (info.type != RM_TYPE_EMPTY) info.expiry_ms = rm.GetAbsExpire(key);
    rm.CloseKey(key);
    rm.FreeString(NULL, string);

    if (info.type != RM_TYPE_EMPTY) info.bytes = kw_part_value_size(part, name, 2LL * LARGE_BYTES);
    if (info.bytes > large_threshold_bytes(info.type)) info.is_large = kw_part_value_type_of(part, name) != NULL;
    info.is_indivisible = !info.is_large && info.bytes > WHOLE_BYTES_MAX;

    long long bytes = info.is_indivisible ? info.bytes : 0;
    found.indivisible_bytes += bytes - (long long)kw_name_map_set(&found.indivisible, name, (uintptr_t)bytes);
    if (bytes > found.largest) found.largest = bytes;
    return info;
}

/*
 * A queue has a few fixed keys that are named like its jobs. Many such keys mean that other data shares the queue's
 * prefix, and a learned family would move all of it to one slot.
 */
static void check_job(struct kw_part *part, struct kw_text name, int type) {
    struct kw_text field = kw_module_families_job_field(name);
    if (type == RM_TYPE_EMPTY || !field.data) return;
    struct kw_text_list query = KW_LIST(KW_TEXT("HEXISTS"), name, field);
    bool is_job = type == RM_TYPE_HASH && kw_reply_head(part->call(part->arena, query, 0)).integer != 0;
    if (is_job) return;

    found.other_keys++;
    if (found.other_keys > OTHER_KEYS_MAX)
        note_conflict(name, KW_TEXT("and many like it are named like jobs, but are not jobs"));
}

static void on_scanned(rm_context *context KW_UNUSED, rm_string *name, rm_key *key KW_UNUSED, void *originals) {
    int side = note_key(kw_text_of(name), true);
    if (side == ORIGINALS && kw_module_families_phase == KW_MOVE_SCANNING)
        kw_builder_push(originals, kw_arena_copy(((struct kw_builder *)originals)->arena, kw_text_of(name)));
}

/* Appends the original's new slot and its size to `sizes`, each followed by a space. */
static void measure_original(rm_context *context, struct kw_part *part, struct kw_text name, struct kw_builder *sizes) {
    struct key_info info = inspect(context, part, name);
    check_job(part, name, info.type);
    found.bytes += info.bytes;
    (void)kw_name_map_set(&found.large, name, info.is_large);

    struct kw_text copy = name;
    (void)kw_module_families_fate(name, sizes->arena, &copy);
    char text[48];
    int length = snprintf(text, sizeof(text), "%d %lld ", kw_key_slot(copy), info.bytes);
    kw_builder_append(sizes, text, (size_t)length);
}

/* Continues the scan, unless it is complete. A node that has restarted or was promoted also scans in a later phase. */
static void scan(rm_context *context, struct kw_builder *sizes) {
    struct kw_builder originals = {.arena = sizes->arena};
    struct kw_part part = kw_transfer_part(sizes->arena, 0);
    if (!found.cursor) found.cursor = rm.ScanCursorCreate();

    uint64_t end_us = kw_server_clock_us() + STEP_US;
    while (!found.is_scanned && kw_server_clock_us() < end_us) {
        originals.len = 0;
        found.is_scanned = !rm.Scan(context, found.cursor, on_scanned, &originals);

        struct kw_text_list names = kw_builder_list(&originals);
        for (size_t i = 0; i < names.count; i++) measure_original(context, &part, names.items[i], sizes);
    }
}

static bool is_blocked(struct kw_text name) {
    return kw_module_families_phase == KW_MOVE_COPYING ? kw_module_families_hide(name)
                                                       : kw_module_families_block(name, false);
}

static bool is_blocked_in_part(struct kw_text name, bool is_written KW_UNUSED, const void *data KW_UNUSED) {
    return is_blocked(name);
}

static bool has_lock_on_blocked_key(rm_context *context, struct kw_arena *arena) {
    if (kw_part_index_node.is_rebuilding || kw_part_index_find_key(is_blocked_in_part, NULL).data) return true;
    for (int slot = kw_lock_index_next_slot(0); slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1)) {
        struct kw_text hash = kw_lock_index_transaction_hash(slot);
        struct kw_text_list keys =
            kw_reply_strings(arena, kw_server_call_copy(arena, rm.Call(context, "HKEYS", "b", hash.data, hash.len)));
        for (size_t i = 0; i < keys.count; i++)
            if (is_blocked(keys.items[i])) return true;
    }
    return false;
}

/*
 * Returns true if something that has passed the filter may still use a key that is now blocked. For example, a client
 * queues a write to an original inside MULTI, the node freezes and sends its last changes, and then EXEC runs. The copy
 * would lack that write. Blocking commands, postponed commands and cross-slot transactions can write late too.
 */
static bool is_busy(rm_context *context, struct kw_arena *arena) {
    bool has_unblocked_all = kw_pending_commands_unblock_all(context, is_blocked) >= 0;
    if (!has_unblocked_all) return true;
    if (kw_server_pause_has_postponed()) return true;
    if (has_lock_on_blocked_key(context, arena)) return true;

    /* One moment without a MULTI is enough, because the filter keeps the blocked keys out of later ones. */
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

/* Adds an entry that replaces the copy, or deletes it if the original is gone. Returns false if DUMP has failed. */
static bool send_whole(struct kw_part *part, struct kw_text name, struct kw_text copy, size_t target,
                       const struct key_info *info) {
    struct kw_text payload = KW_TEXT("");
    if (info->type != RM_TYPE_EMPTY) payload = kw_reply_string(kw_part_call(part, KW_LIST(KW_TEXT("DUMP"), name)));
    if (part->error.len) return false;

    struct kw_transfer_entry entry = {.copy = copy, .tag = KW_TEXT(""), .event = KW_TEXT("")};
    part->steps.len = 0;
    if (payload.len) {
        bool expires = info->expiry_ms >= 0;
        struct kw_text expiry = kw_arena_integer(part->arena, expires ? info->expiry_ms : 0);
        kw_builder_strings(&part->steps,
                           KW_LIST(KW_TEXT("RESTORE"), expiry, payload, KW_TEXT("REPLACE"), KW_TEXT("ABSTTL")));
        /* RESTORE discards an expired value without an event, so the target needs this for its tombstone. */
        if (expires) entry.event = event_name(RM_ON_EXPIRED);
    } else {
        kw_builder_strings(&part->steps, KW_LIST(KW_TEXT("UNLINK")));
        entry.event = event_name(kw_name_map_get(&found.tombstones[ORIGINALS], name));
    }

    entry.steps = kw_builder_contents(&part->steps);
    kw_transfer_add(target, &entry);
    part->budget -= info->bytes;
    return true;
}

/* Sends an original, or starts to follow it. Returns false if it must be sent later. */
static bool send_key(rm_context *context, struct kw_part *part, struct kw_text name) {
    bool is_leftover = sending.owners[kw_key_slot(name)] != sending.self; /* in another node's slot */
    if (is_leftover || kw_followed_keys_contain(name)) return true;

    struct key_info info = inspect(context, part, name);
    struct kw_text copy = {0};
    (void)kw_module_families_fate(name, part->arena, &copy);
    size_t target = sending.owners[kw_key_slot(copy)];
    if (target == NO_OWNER) found.damage = "ERR no shard owns the new slot of a key";

    if (info.is_large) {
        kw_followed_keys_add(name, copy, target, info.bytes);
        part->budget -= LARGE_BYTES / 4;
        sending.large.is_ready = false;
        sending.large.unread_bytes += info.bytes;
        return true;
    }

    if (is_locked(name)) return false;
    if (info.is_indivisible && !is_frozen()) return false;
    return send_whole(part, name, copy, target, &info);
}

/* A key stays marked while a command that names it may still be queued, because that write may send no event. */
static void visit_key(rm_context *context, struct kw_part *part, struct kw_text name) {
    part->budget -= KEY_BYTES;
    bool is_sent = send_key(context, part, name);
    if (!is_sent)
        note_changed(name);
    else if (kw_name_map_get(&sending.changed, name) <= kw_queued_commands_settled)
        (void)kw_name_map_set(&sending.changed, name, 0);
}

/* A pass is futile if it had almost as much to send as the previous one. */
static void end_pass(void) {
    bool is_futile = sending.passes > 0 && sending.pass_cost > sending.last_cost / 4 * 3;
    if (is_futile) sending.futile_passes++;

    sending.passes++;
    sending.last_cost = sending.pass_cost;
    sending.pass_cost = 0;
}

/* Continues the pass, and returns true at its end. */
static bool continue_pass(rm_context *context, struct kw_part *part) {
    const struct kw_name_map *names = sending.passes ? &sending.changed : &found.keys[ORIGINALS];
    struct kw_text name = sending.position;
    if (name.data) name = kw_arena_copy(part->arena, name);

    long long budget = part->budget;
    bool has_ended = false;
    while (part->budget > 0 && !part->error.len) {
        has_ended = !kw_name_map_next(names, part->arena, &name);
        if (has_ended) break;
        visit_key(context, part, name);
    }
    sending.pass_cost += budget - part->budget;

    kw_arena_reset(&sending.arena);
    sending.position = (struct kw_text){0};
    if (has_ended)
        end_pass();
    else if (name.data)
        sending.position = kw_arena_copy(&sending.arena, name);
    return has_ended;
}

/* Returns true if little but changes is left to send. Some bytes may be unread, because large keys can keep coming. */
static bool is_copied(void) {
    return sending.passes > 0 && sending.large.unread_bytes <= WHOLE_BYTES_MAX;
}

static void start_large_keys(rm_context *context, struct kw_part *part) {
    while (part->budget > 0) {
        struct kw_text name;
        if (!kw_name_map_pop(&found.large, part->arena, &name)) return;
        (void)send_key(context, part, name);
        part->budget -= KEY_BYTES;
    }
}

/* Returns true if a whole pass over the changed keys has fit into this round. */
static bool run_passes(rm_context *context, struct kw_part *part) {
    /* A command that was queued before the copy started has not marked its keys, so it must run first. */
    if (sending.epoch > kw_queued_commands_settled) return false;

    for (;;) {
        bool is_whole_pass = sending.passes > 0 && !sending.position.data;
        bool has_ended = continue_pass(context, part);
        if (!has_ended) return false;
        if (is_whole_pass) return true;
    }
}

static bool has_caught_up(bool has_whole_pass) {
    /* The leader commits the change on this answer, so nothing may be left. */
    if (is_frozen()) return has_whole_pass && sending.large.is_ready && sending.changed.count == 0;

    /* The leader only starts the pause, which is due when more passes would not shorten it. */
    if (!is_copied()) return false;
    return has_whole_pass || sending.futile_passes >= FUTILE_PASSES_MAX;
}

static void send_round(rm_context *context, struct kw_arena *arena, long long budget, struct kw_text ack) {
    long long bonus = 2LL * KEY_BYTES * (long long)sending.created;
    if (bonus > budget) bonus = budget;

    struct kw_part part = kw_transfer_part(arena, budget);
    struct kw_followed_keys_mode mode = {.is_locked = is_frozen(), .sets_expiry = is_frozen()};
    sending.large = kw_followed_keys_read(&part, ack, mode);

    /* The other keys get at least half of the budget. New keys add a bonus, so that a pass gets ahead of them. */
    if (part.budget < budget / 2) part.budget = budget / 2;
    part.budget += bonus;
    start_large_keys(context, &part);
    sending.created = 0;

    bool has_whole_pass = run_passes(context, &part);
    if (has_whole_pass) sending.futile_passes = 0;
    sending.is_caught_up = has_caught_up(has_whole_pass);

    if (sending.large.has_failed || part.error.len) found.damage = "ERR a key cannot be read";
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

    if (sending.self == sending.node_count) return false; /* this node is not among the primaries */
    return kw_followed_keys_start(&follower, kw_builder_list(&nodes));
}

/* ---- Receiving and deleting */

static void apply_entry(rm_context *context KW_UNUSED, struct kw_part *part, const struct kw_transfer_entry *entry) {
    if (!kw_module_families_hide(entry->copy)) part->error = KW_TEXT("-ERR invalid part\r\n");
    kw_part_apply(part, entry->copy, entry->steps);

    /* Whatever the source sends replaces the copy's tombstone. */
    uintptr_t type = kw_text_is(entry->event, "evicted") ? RM_ON_EVICTED : RM_ON_EXPIRED;
    bool is_lost = entry->event.len && !kw_name_map_get(&found.keys[COPIES], entry->copy);
    bool had_tombstone = kw_name_map_set(&found.tombstones[COPIES], entry->copy, is_lost ? type : 0) != 0;

    /* A copy that is built in parts has lost the earlier ones, so its source must start it over. */
    if (had_tombstone && entry->tag.len) part->error = KW_TEXT("-ERR it has expired, or was evicted\r\n");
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
    uint64_t end_us = kw_server_clock_us() + STEP_US;
    while (kw_server_clock_us() < end_us) {
        struct kw_text name;
        if (!kw_name_map_pop(names, arena, &name)) break;
        if (deletes) kw_foreign_keys_unlink(context, name);
    }
    return names->count == 0;
}

/* Deletes the hidden side, and then frees the names of the other, a few at a time. Returns true at the end. */
static bool continue_deleting(rm_context *context, struct kw_arena *arena) {
    bool are_deleted = drain(context, arena, &found.keys[hidden_side()], true);
    if (!are_deleted) return false;
    return drain(context, arena, &found.keys[visible_side()], false);
}

/* ---- The command */

/* Returns true if clients' commands keep the change from advancing. */
static bool awaits_clients(rm_context *context, struct kw_arena *arena) {
    bool is_about_to_copy = kw_module_families_phase == KW_MOVE_COPYING && !is_sending();
    bool is_paused = kw_module_families_phase == KW_MOVE_DRAINING || is_frozen();
    if (is_about_to_copy || is_paused) return is_busy(context, arena);

    bool has_open_multi = kw_queued_commands_epoch > kw_queued_commands_settled + 1;
    return is_sending() && has_open_multi;
}

/* The pause has to send the keys that wait for it, and about as many changes as the last pass. */
static long long estimate_pause_us(void) {
    long long bytes = found.indivisible_bytes + sending.large.waiting_bytes;
    if (sending.is_caught_up && kw_module_families_phase == KW_MOVE_COPYING) bytes += sending.last_cost;
    return bytes / BYTES_PER_US;
}

/* meta/families/round.c reads these fields. */
static int reply_with_progress(rm_context *context, struct kw_arena *arena, bool is_done, struct kw_text sizes) {
    bool is_waiting = awaits_clients(context, arena);
    const long long numbers[] = {is_done,
                                 is_waiting,
                                 is_copied(),
                                 (long long)found.keys[ORIGINALS].count,
                                 (long long)found.keys[COPIES].count,
                                 found.bytes,
                                 found.largest,
                                 estimate_pause_us()};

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

static bool announces_tombstones(enum kw_module_families_move_phase before, enum kw_module_families_move_phase phase) {
    if (before < KW_MOVE_COPYING) return false; /* there are none yet */
    if (phase == KW_MOVE_FROZEN) return false;  /* either side may remain */

    /* If the node has been deleting keys, the tombstones that are left belong to the deleted side. */
    if (phase == KW_MOVE_SETTLED) return before <= KW_MOVE_FROZEN;
    return true;
}

static bool has_evicted_copy(struct kw_arena *arena) {
    for (struct kw_text name = {0}; kw_name_map_next(&found.tombstones[COPIES], arena, &name);)
        if (kw_name_map_get(&found.tombstones[COPIES], name) == RM_ON_EVICTED) return true;
    return false;
}

static int set_state(rm_context *context, struct kw_arena *arena, const struct kw_text *args) {
    enum kw_module_families_move_phase before = kw_module_families_phase;
    bool is_same_change;
    const char *error = kw_module_families_set(context, args, &is_same_change);
    if (error) return rm.ReplyWithError(context, error);
    enum kw_module_families_move_phase phase = kw_module_families_phase;
    if (phase != before) kw_key_ages_reset_all(); /* the copies were written without events */

    if (is_deleting()) stop_sending();
    if (phase == KW_MOVE_CLEANING && before != phase) announce_names(context);
    if (announces_tombstones(before, phase)) announce_tombstones(context, arena, visible_side());
    if (!is_same_change || phase <= KW_MOVE_SCANNING) kw_family_move_reset();

    /* Clients can use the originals again, so the eviction of a copy can no longer count as that of its key. */
    bool has_thawed = before == KW_MOVE_FROZEN && phase < KW_MOVE_FROZEN;
    if (has_thawed && has_evicted_copy(arena)) found.damage = COPY_IS_EVICTED;

    /* An open MULTI may have queued a command on a key that was allowed until now. */
    bool may_block_more_keys = phase != before && before < KW_MOVE_DRAINING;
    if (may_block_more_keys) found.saw_no_multi = false;
    sending.is_caught_up = false;

    if (is_undecided() && has_migrating_slot())
        return rm.ReplyWithError(context, "ERR a slot migration is in progress");
    return reply_with_progress(context, arena, false, KW_TEXT(""));
}

/* Sends a new round if `ack` is that of the last one. Returns an error, or NULL. */
static const char *continue_sending(rm_context *context, struct kw_arena *arena, long long budget, struct kw_text ack,
                                    bool *is_done) {
    if (!is_sending()) return COPY_IS_LOST;
    if (!found.is_scanned) return NULL;

    enum kw_transfer_round round = kw_transfer_advance(ack);
    if (round == KW_TRANSFER_ROUND_LOST) return COPY_IS_LOST;
    if (round == KW_TRANSFER_ROUND_NEW) send_round(context, arena, budget, ack);
    if (found.damage) return found.damage;

    /*
     * A key's new slot may still list a fencing token that its old slot knew to be stale, and would accept a write from
     * the lock's former owner. The records are therefore deleted. Without a record, each token is verified again.
     */
    bool must_delete_tokens = false;
    if (is_frozen()) must_delete_tokens = !drain(context, arena, &found.tokens, true);

    *is_done = sending.is_caught_up && !must_delete_tokens;
    return NULL;
}

/* The leader gives a budget only if it has started the copy. */
static int run_next(rm_context *context, struct kw_arena *arena, long long budget, struct kw_text ack) {
    if (kw_module_families_phase == KW_MOVE_SETTLED) return reply_with_progress(context, arena, true, KW_TEXT(""));
    if (!kw_followed_keys_subscribe(on_key_event)) return rm.ReplyWithError(context, "ERR cannot follow the keys");

    struct kw_builder sizes = {.arena = arena};
    scan(context, &sizes);

    bool is_done = found.is_scanned;
    if (is_deleting()) {
        is_done &= continue_deleting(context, arena);
    } else if (budget > 0) {
        const char *error = continue_sending(context, arena, budget, ack, &is_done);
        if (error) return rm.ReplyWithError(context, error);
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
    if (!has_transfers) return rm.ReplyWithError(context, "ERR syntax error");

    bool has_started = start_sending(arena, owners, count);
    if (!has_started) return rm.ReplyWithError(context, "ERR syntax error");
    return rm.ReplyWithSimpleString(context, "OK");
}

static int run_move(rm_context *context, struct kw_arena *arena, struct kw_text_list args) {
    const struct kw_text *argv = args.items;
    struct kw_text action = argv[1];
    size_t argc = args.count;
    if (kw_text_is(action, "set") && argc == 2 + KW_MODULE_FAMILIES_ARGUMENTS)
        return set_state(context, arena, argv + 2);

    /* Another serial means a command of an earlier stage or leader, or that this node has missed its state. */
    uint64_t serial;
    bool has_serial = kw_text_to_number(argv[2], INT64_MAX, &serial);
    if (!has_serial || serial != kw_module_families_serial()) return rm.ReplyWithError(context, KW_OTHER_FAMILIES);

    /* The leader retries this error. A round would fail on its first key, and the change would start over in vain. */
    if (is_undecided() && kw_node_table_is_cluster_down())
        return rm.ReplyWithError(context, "CLUSTERDOWN the node does not serve its keys yet");

    if (kw_text_is(action, "next") && argc == 5) {
        uint64_t budget;
        if (kw_text_to_number(argv[3], INT32_MAX, &budget)) return run_next(context, arena, (long long)budget, argv[4]);
    } else if (kw_text_is(action, "apply")) {
        if (!is_sending()) return rm.ReplyWithError(context, COPY_IS_LOST);
        return apply_rounds(context, argv + 3, argc - 3);
    } else if (kw_text_is(action, "start") && argc > 3) {
        uint64_t step;
        if (kw_text_to_number(argv[3], INT64_MAX, &step)) return run_start(context, arena, step, argv + 4, argc - 4);
    }
    return rm.ReplyWithError(context, "ERR syntax error");
}

int kw_family_move_command(rm_context *context, rm_string **argv, int argc) {
    return argc < 3 ? rm.WrongArity(context) : kw_transfer_command(context, argv, argc, run_move);
}
