/*
 * The backup of a hash is a log of the fields that were set or deleted, so a write costs one append. A log that has
 * doubled is replaced with the hash's contents. A tombstone's log has one entry: its value and its expiry time.
 */
#include "module/txn/locks/eviction_guard.h"

#include <string.h>

#include "module/server/api.h"
#include "module/txn/locks/step_lock.h"

enum { LOG_SLACK_BYTES = 4096 };
/* A larger record is only pinned. If it did not fit, the node would evict and replicate it again for every command. */
enum { MAX_RECORD_BYTES = 1 << 20 };

#define DELETED SIZE_MAX /* as the length of a value in a log */

enum key_kind { OTHER_KEY, LOCKS, RECORD, TOMBSTONE };
enum backup_state { UNREAD, CURRENT, EVICTED, TOO_LARGE };

struct kw_eviction_guard_backup {
    struct kw_eviction_guard_backup *next;
    struct kw_text name; /* follows the struct */
    enum key_kind kind;
    enum backup_state state;
    char *log; /* owned; texts, each after its length. NULL unless the state is CURRENT or EVICTED. */
    size_t length, capacity;
    size_t first_length; /* of the log when it was started */
};

/* ---- Backups */

static enum key_kind kind_of(struct kw_text name) {
    if (!kw_key_skip_tag(&name)) return OTHER_KEY;
    if (kw_text_equals(name, TEXT("locks"))) return LOCKS;
    if (kw_text_skip(&name, "txn:")) return RECORD;
    return kw_text_skip(&name, "ended:") && name.len ? TOMBSTONE : OTHER_KEY;
}

static struct kw_eviction_guard_backup **find_link(struct kw_eviction_guard *guard, struct kw_text name) {
    struct kw_eviction_guard_backup **link = &guard->buckets[kw_text_hash(name) % KW_EVICTION_GUARD_BUCKETS];
    while (*link && !kw_text_equals((*link)->name, name)) link = &(*link)->next;
    return link;
}

static struct kw_eviction_guard_backup *find_or_add(struct kw_eviction_guard *guard, struct kw_text name) {
    struct kw_eviction_guard_backup **link = find_link(guard, name);
    if (*link) return *link;
    struct kw_eviction_guard_backup *backup = *link = rm.Alloc(sizeof(*backup) + name.len);
    *backup = (struct kw_eviction_guard_backup){.name = {memcpy(backup + 1, name.data, name.len), name.len},
                                                .kind = kind_of(name)};
    guard->count++;
    return backup;
}

static void clear_log(struct kw_eviction_guard_backup *backup, enum backup_state state) {
    if (backup->log) rm.Free(backup->log);
    backup->log = NULL;
    backup->length = backup->capacity = 0;
    backup->state = state;
}

static void drop(struct kw_eviction_guard *guard, struct kw_eviction_guard_backup **link) {
    struct kw_eviction_guard_backup *backup = *link;
    *link = backup->next;
    clear_log(backup, UNREAD);
    rm.Free(backup);
    guard->count--;
}

/* Returns copies of the names in a bit mask of states. Any lookup can expire a tombstone, which frees its backup. */
static struct kw_text_list list_names(const struct kw_eviction_guard *guard, struct kw_arena *arena, unsigned states) {
    struct kw_builder names = {.arena = arena};
    for (size_t i = 0; i < KW_EVICTION_GUARD_BUCKETS && guard->count > 0; i++) {
        for (const struct kw_eviction_guard_backup *backup = guard->buckets[i]; backup; backup = backup->next)
            if (states >> backup->state & 1) kw_builder_push(&names, kw_arena_copy(arena, backup->name));
    }
    return kw_builder_list(&names);
}

/* ---- Logs */

static void append(struct kw_eviction_guard_backup *backup, struct kw_text_list pairs) {
    size_t needed = backup->length;
    for (size_t i = 0; i < pairs.count; i++) needed += sizeof(size_t) + pairs.items[i].len;
    if (backup->kind == RECORD && needed > MAX_RECORD_BYTES) {
        clear_log(backup, TOO_LARGE);
        return;
    }
    if (!backup->log || needed > backup->capacity) {
        char *old = backup->log;
        backup->capacity = needed + backup->length;
        backup->log = rm.Alloc(backup->capacity);
        if (old) memcpy(backup->log, old, backup->length);
        if (old) rm.Free(old);
    }
    char *at = backup->log + backup->length;
    for (const struct kw_text *text = pairs.items; text < pairs.items + pairs.count; text++) {
        at = mempcpy(at, &(size_t){text->data ? text->len : DELETED}, sizeof(size_t));
        if (text->data) at = mempcpy(at, text->data, text->len);
    }
    backup->length = needed;
}

static void start_log(struct kw_eviction_guard_backup *backup, struct kw_text_list pairs) {
    clear_log(backup, CURRENT);
    append(backup, pairs);
    backup->first_length = backup->length;
}

static struct kw_text take_text(struct kw_text *log) {
    size_t length;
    memcpy(&length, log->data, sizeof(length));
    struct kw_text text =
        length == DELETED ? (struct kw_text){0} : (struct kw_text){log->data + sizeof(length), length};
    *log = kw_text_from(*log, sizeof(length) + text.len);
    return text;
}

/* Returns copies of the remaining fields and their last values, in turns. */
static struct kw_text_list replay_log(const struct kw_eviction_guard_backup *backup, struct kw_arena *arena) {
    struct {
        struct kw_text name, value;
    } * field;
    struct kw_arena_map fields = {0};
    struct kw_builder pairs = {.arena = arena};
    for (struct kw_text log = {backup->log, backup->length}; log.len;) {
        field = kw_arena_map_put(&fields, arena, take_text(&log), sizeof(*field));
        field->value = take_text(&log);
    }
    for (size_t i = 0; i < fields.capacity; i++) {
        field = (void *)fields.cells[i];
        if (!field || !field->value.data) continue;
        kw_builder_push(&pairs, field->name);
        kw_builder_push(&pairs, kw_arena_copy(arena, field->value));
    }
    return kw_builder_list(&pairs);
}

/* ---- Following the keys */

void kw_eviction_guard_on_change(struct kw_eviction_guard *guard, struct kw_text name) {
    enum key_kind kind = kind_of(name);
    if (kind == OTHER_KEY || (kind != TOMBSTONE && !guard->is_active)) return;
    clear_log(find_or_add(guard, name), UNREAD);
    guard->has_unread = guard->is_active;
}

void kw_eviction_guard_on_removal(struct kw_eviction_guard *guard, struct kw_text name) {
    if (guard->count == 0 || kind_of(name) == OTHER_KEY) return;
    struct kw_eviction_guard_backup **link = find_link(guard, name);
    if (*link) drop(guard, link);
}

void kw_eviction_guard_deactivate(struct kw_eviction_guard *guard) {
    for (size_t i = 0; i < KW_EVICTION_GUARD_BUCKETS; i++) {
        for (struct kw_eviction_guard_backup **link = &guard->buckets[i]; *link;) {
            if ((*link)->kind != TOMBSTONE || (*link)->state == EVICTED) {
                drop(guard, link);
            } else {
                clear_log(*link, UNREAD);
                link = &(*link)->next;
            }
        }
    }
    guard->is_active = guard->has_unread = guard->has_evicted = false;
}

void kw_eviction_guard_deinit(struct kw_eviction_guard *guard) {
    for (size_t i = 0; i < KW_EVICTION_GUARD_BUCKETS; i++)
        while (guard->buckets[i]) drop(guard, &guard->buckets[i]);
    guard->has_unread = guard->has_evicted = false;
}

/* Pins a hash and backs it up, if it exists. Returns its contents. */
static struct kw_text_list read_hash(struct kw_eviction_guard *guard, struct kw_arena *arena, struct kw_text name) {
    struct kw_text_list pairs =
        guard->server->pin(name) ? guard->server->get_fields(arena, name) : (struct kw_text_list){0};
    if (pairs.count) start_log(find_or_add(guard, name), pairs);
    return pairs;
}

/* GET fails while the slot is being imported, so the timer tries again. */
static void read_tombstone(struct kw_eviction_guard *guard, struct kw_arena *arena, struct kw_text name) {
    struct kw_reply_token outcome = kw_reply_head(guard->server->call(arena, LIST(TEXT("GET"), name), KW_CALL_READ));
    long long expiry_ms = guard->server->get_expiry(name);
    if (outcome.type == '$' && expiry_ms != KW_NO_KEY)
        start_log(find_or_add(guard, name), LIST(outcome.text, kw_arena_integer(arena, expiry_ms)));
}

void kw_eviction_guard_activate(struct kw_eviction_guard *guard) {
    guard->is_active = guard->has_unread = true;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (!guard->server->has_locks(slot)) continue;
        struct kw_arena arena = {0};
        struct kw_text hash = kw_key_internal_name(&arena, slot, "locks", TEXT(""));
        struct kw_text_list locks = *find_link(guard, hash) ? (struct kw_text_list){0} : read_hash(guard, &arena, hash);
        for (size_t i = 1; i < locks.count; i += 2) {
            struct kw_text record =
                kw_key_internal_name(&arena, slot, "txn:", kw_step_lock_parse(locks.items[i]).owner);
            if (!*find_link(guard, record)) (void)read_hash(guard, &arena, record);
        }
        kw_arena_deinit(&arena);
    }
}

void kw_eviction_guard_on_fields(struct kw_eviction_guard *guard, struct kw_text name, struct kw_text_list pairs,
                                 bool is_new) {
    if (!guard->is_active || kind_of(name) == OTHER_KEY) return;
    if (!guard->server->pin(name)) {
        kw_eviction_guard_on_removal(guard, name);
        return;
    }
    struct kw_eviction_guard_backup *backup = find_or_add(guard, name);
    if (is_new) {
        start_log(backup, pairs);
    } else if (backup->state == CURRENT && backup->length < 2 * backup->first_length + LOG_SLACK_BYTES) {
        append(backup, pairs);
    } else if (backup->state != TOO_LARGE) {
        struct kw_arena arena = {0};
        (void)read_hash(guard, &arena, name);
        kw_arena_deinit(&arena);
    }
}

void kw_eviction_guard_refresh(struct kw_eviction_guard *guard, bool pins_all) {
    if (!guard->is_active || !(guard->has_unread || pins_all)) return;
    struct kw_arena arena = {0};
    struct kw_text_list names = list_names(guard, &arena, pins_all ? ~(1U << EVICTED) : 1U << UNREAD);
    guard->has_unread = false;
    for (size_t i = 0; i < names.count; i++) {
        if (!guard->server->pin(names.items[i])) kw_eviction_guard_on_removal(guard, names.items[i]);
        const struct kw_eviction_guard_backup *backup = *find_link(guard, names.items[i]);
        if (!backup || backup->state != UNREAD) continue;
        if (backup->kind == TOMBSTONE)
            read_tombstone(guard, &arena, names.items[i]);
        else
            (void)read_hash(guard, &arena, names.items[i]);
    }
    kw_arena_deinit(&arena);
}

/* ---- Evictions */

static struct kw_text eviction_mark(struct kw_arena *arena, struct kw_text key) {
    return kw_key_internal_name(arena, kw_key_slot(key), KW_EVICTED_KIND, key);
}

/*
 * A script may have read the key, and then update one of its fields. That would leave a fragment that looks like a
 * cached value. With the mark, the key is evicted again when its lock is released.
 */
static void mark_if_locked(const struct kw_step_server *server, struct kw_arena *arena, struct kw_text key) {
    int slot = kw_key_slot(key);
    if (!server->has_locks(slot) || kw_key_is_internal(key)) return;
    struct kw_text hash = kw_key_internal_name(arena, slot, "locks", TEXT(""));
    struct kw_text owner = kw_step_lock_parse(server->get_field(arena, hash, key)).owner;
    if (owner.len) (void)server->set_fields(hash, LIST(eviction_mark(arena, key), owner));
}

/*
 * A replica can be promoted after it has deleted the locks, and before it has restored them. It then takes the slot's
 * commands for applied, and would keep the old values. So the keys go first: a cache may miss, but must not be stale.
 */
static void evict_locked_keys(const struct kw_step_server *server, struct kw_arena *arena,
                              struct kw_eviction_guard_backup *backup) {
    struct kw_text_list locks = replay_log(backup, arena);
    for (size_t i = 0; i < locks.count; i += 2) {
        struct kw_text key = locks.items[i];
        if (kw_key_is_internal(key) || server->get_expiry(key) == KW_NO_KEY) continue;
        (void)server->evict(key);
        append(backup, LIST(eviction_mark(arena, key), kw_step_lock_parse(locks.items[i + 1]).owner));
    }
}

bool kw_eviction_guard_on_eviction(struct kw_eviction_guard *guard, struct kw_text name) {
    if (guard->count == 0) return false;
    struct kw_arena arena = {0};
    struct kw_eviction_guard_backup *backup = *find_link(guard, name);
    bool can_restore = backup && backup->state == CURRENT;
    if (can_restore) {
        backup->state = EVICTED;
        guard->has_evicted = true;
        if (backup->kind == LOCKS) evict_locked_keys(guard->server, &arena, backup);
    } else if (backup) {
        kw_eviction_guard_on_removal(guard, name);
    } else if (guard->is_active) {
        mark_if_locked(guard->server, &arena, name);
    }
    kw_arena_deinit(&arena);
    return can_restore;
}

/* The write starts a new backup. */
static void restore_key(struct kw_eviction_guard *guard, struct kw_arena *arena, struct kw_text name) {
    const struct kw_step_server *server = guard->server;
    const struct kw_eviction_guard_backup *backup = *find_link(guard, name);
    if (!backup) return;
    struct kw_text_list pairs = replay_log(backup, arena);
    kw_eviction_guard_on_removal(guard, name);
    bool has_slot = !kw_reply_is_error(server->call(arena, LIST(TEXT("MEMORY"), TEXT("USAGE"), name), KW_CALL_READ));
    if (!has_slot || pairs.count == 0) return;
    if (kind_of(name) != TOMBSTONE) {
        (void)server->set_fields(name, pairs);
        return;
    }
    struct kw_text_list set = LIST(TEXT("SET"), name, pairs.items[0], TEXT("PXAT"), pairs.items[1]);
    if (kw_text_is(pairs.items[1], "-1")) set.count -= 2;
    (void)server->call(arena, set, 0);
    kw_eviction_guard_on_change(guard, name);
}

void kw_eviction_guard_restore(struct kw_eviction_guard *guard) {
    if (!guard->has_evicted) return;
    struct kw_arena arena = {0};
    struct kw_text_list names = list_names(guard, &arena, 1U << EVICTED);
    guard->has_evicted = false;
    for (size_t i = 0; i < names.count; i++) restore_key(guard, &arena, names.items[i]);
    kw_arena_deinit(&arena);
    kw_eviction_guard_refresh(guard, false);
}
