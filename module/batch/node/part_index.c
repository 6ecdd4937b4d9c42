/* A node that has inherited records, and has not read them yet, counts every key as locked. */
#include "module/batch/node/part_index.h"

#include <inttypes.h>
#include <stdio.h>

#include "module/lib/assert.h"
#include "module/server/atomic_migration.h"

struct kw_part_node kw_part_index_node;

static struct kw_part_node *const node = &kw_part_index_node;
static uint64_t change_count, last_changes[KW_SLOT_COUNT];
static struct kw_slot_set watched; /* some client may be watching their lock hashes */

/* The server hides the keys of a slot that it does not serve. Such a record is not a part of this node, for now. */
static bool has_unknown_locks(void) {
    if (!node->is_rebuilding) return false;
    const struct kw_queued_part *part;
    TAILQ_FOREACH(part, &node->unread, of_kind) {
        if (part->is_inherited && kw_atomic_migration_slot_is_served(part->header.name.slot)) return true;
    }
    return false;
}

static uint32_t scope_of(int slot, struct kw_text key) {
    return kw_seal_wire_key_scope((unsigned)slot, key.data, key.len);
}

bool kw_part_index_has_slot(int slot) {
    KW_MODULE_ASSERT(slot >= 0 && slot < KW_SLOT_COUNT);
    return node->slot_locks[slot] > 0 || has_unknown_locks();
}

static struct kw_text tag_of(struct kw_text key) {
    kw_slot_hash_tag(key.data, key.len, &key.data, &key.len);
    return key;
}

/* Returns a lock on the key or on its whole hash tag that conflicts with this use, or NULL. */
static const struct kw_part_lock *find_conflict(int slot, struct kw_text key, bool writes) {
    if (node->slot_locks[slot] == 0) return NULL;
    const struct kw_part_lock *lock = kw_part_queue_find_conflict(node, scope_of(slot, key), writes);
    struct kw_text tag = tag_of(key);
    if (lock || tag.len == key.len) return lock;
    return kw_part_queue_find_conflict(node, kw_part_node_tag_scope(slot, tag), false);
}

bool kw_part_index_is_own_key(int slot, struct kw_text key, bool writes) {
    if (!node->running) return false;
    if (kw_part_queue_holds(node, node->running, scope_of(slot, key), writes)) return true;
    struct kw_text tag = tag_of(key);
    return tag.len != key.len && kw_part_queue_holds(node, node->running, kw_part_node_tag_scope(slot, tag), true);
}

/* A key without a hash tag is its own tag, so a script needs to check only that. */
bool kw_part_index_has_key(int slot, struct kw_text key, bool writes, bool spans_tag) {
    if (has_unknown_locks()) return true;
    if (node->slot_locks[slot] == 0 || kw_part_index_is_own_key(slot, key, writes)) return false;
    if (!spans_tag) return find_conflict(slot, key, writes) != NULL;
    return kw_part_queue_find_conflict(node, scope_of(slot, tag_of(key)), writes) ||
           kw_part_queue_find_conflict(node, kw_part_node_tag_scope(slot, tag_of(key)), true);
}

static bool script_may_conflict(rm_command *command, int argc) {
    enum { FIRST_KEY = 3 };
    return argc > FIRST_KEY && kw_part_index_has_slot(kw_key_slot(kw_argument(command, FIRST_KEY)));
}

bool kw_part_index_may_conflict(rm_command *command, struct kw_text name) {
    int argc = rm.CommandFilterArgsCount(command);
    if (kw_text_is(name, "evalsha")) return script_may_conflict(command, argc);
    const struct kw_server_command *info = kw_server_catalog_find(KW_LIST(name));
    if (info && info->has_subcommands) info = kw_server_catalog_find_at(command, 0);
    if (!info || !info->has_fixed_keys) return !info || !info->is_own;

    long long last = info->last_key < 0 ? argc + info->last_key : info->last_key;
    for (long long at = info->first_key; at <= last && at < argc; at += info->key_step) {
        struct kw_text key = kw_argument(command, (int)at);
        if (kw_part_index_has_key(kw_key_slot(key), key, info->may_replicate, false)) return true;
    }
    return false;
}

/* An internal key can share its scope with a client's. */
struct kw_text kw_part_index_find_owner(struct kw_arena *arena, struct kw_text key) {
    if (!kw_part_index_has_locks() || kw_key_is_internal(key)) return KW_TEXT("");
    if (has_unknown_locks()) return KW_TEXT("batch");
    const struct kw_part_lock *lock = find_conflict(kw_key_slot(key), key, true);
    if (!lock) return KW_TEXT("");
    char name[32];
    int length = snprintf(name, sizeof(name), "batch:%" PRIu64, lock->part->header.name.id.timestamp_us);
    return kw_arena_copy(arena, (struct kw_text){name, (size_t)length});
}

uint64_t kw_part_index_age_ms(int slot, struct kw_text key) {
    const struct kw_part_lock *lock = find_conflict(slot, key, false);
    return lock ? node->server->now_ms() - lock->part->changed_ms : 0;
}

struct kw_text kw_part_index_find_key(kw_part_queue_test_fn *test, const void *data) {
    const struct kw_queued_part *part;
    TAILQ_FOREACH(part, &node->records, of_kind) {
        struct kw_text key = kw_part_queue_find_key(node, part, test, data);
        if (key.data) return key;
    }
    return (struct kw_text){0};
}

void kw_part_index_list_old_records(uint64_t min_age_ms, struct kw_slot_set *slots) {
    uint64_t now_ms = node->server->now_ms();
    const struct kw_queued_part *part;
    TAILQ_FOREACH(part, &node->records, of_kind) {
        if (kw_part_node_writes(part) && now_ms - part->changed_ms >= min_age_ms)
            kw_slot_set_add(slots, (unsigned)part->header.name.slot);
    }
}

/* ---- Transactions within one slot */

uint64_t kw_part_index_count_changes(void) {
    return change_count;
}

bool kw_part_index_changed_since(int slot, uint64_t changes) {
    return has_unknown_locks() || (node->slot_locks[slot] > 0 && last_changes[slot] > changes);
}

void kw_part_index_note_watch(struct kw_text key) {
    struct kw_text kind = key;
    if (kw_key_skip_tag(&kind) && kw_text_equals(kind, KW_TEXT("locks")))
        kw_slot_set_add(&watched, (unsigned)kw_key_slot(key));
}

/* The signal breaks all current watches, so later locks need none until the next WATCH. */
void kw_part_index_on_lock(int slot) {
    last_changes[slot] = ++change_count;
    if (!kw_slot_set_has(&watched, (unsigned)slot)) return;
    kw_slot_set_remove(&watched, (unsigned)slot);

    struct kw_arena arena = {0};
    rm_string *name = kw_string_new(kw_key_internal_name(&arena, slot, "locks", KW_TEXT("")));
    rm.SignalModifiedKey(kw_context, name);
    rm.FreeString(NULL, name);
    kw_arena_deinit(&arena);
}
