/*
 * The backup of a hash is a log of the fields that were set or deleted, so a write costs one append. A log that has
 * doubled is replaced with the hash's contents. A tombstone's log has one entry: its value and its expiry time.
 */
#include "module/txn/eviction_guard.h"

#include <string.h>

#include "module/server/api.h"
#include "module/txn/steps_internal.h"

enum { LOG_SLACK_BYTES = 4096 };
/* A larger record is only pinned. If it did not fit, the node would evict and replicate it again for every command. */
enum { MAX_RECORD_BYTES = 1 << 20 };

#define DELETED SIZE_MAX /* as the length of a value in a log */

typedef enum { OTHER_KEY, LOCKS, RECORD, TOMBSTONE } key_kind;
typedef enum { UNREAD, CURRENT, EVICTED, TOO_LARGE } backup_state;

typedef struct kw_backup {
    struct kw_backup *next;
    kw_text name; /* follows the struct */
    key_kind kind;
    backup_state state;
    char *log; /* owned; texts, each after its length. NULL unless the state is CURRENT or EVICTED. */
    size_t length, capacity;
    size_t first_length; /* of the log when it was started */
} kw_backup;

/* ---- Backups */

static key_kind kind_of(kw_text name) {
    if (!kw_key_skip_tag(&name)) return OTHER_KEY;
    if (kw_text_equals(name, TEXT("locks"))) return LOCKS;
    if (kw_text_skip(&name, "txn:")) return RECORD;
    return kw_text_skip(&name, "ended:") && name.length ? TOMBSTONE : OTHER_KEY;
}

static kw_backup **find_link(kw_guard *guard, kw_text name) {
    kw_backup **link = &guard->buckets[kw_text_hash(name) % KW_GUARD_BUCKETS];
    while (*link && !kw_text_equals((*link)->name, name)) link = &(*link)->next;
    return link;
}

static kw_backup *find_or_add(kw_guard *guard, kw_text name) {
    kw_backup **link = find_link(guard, name);
    if (*link) return *link;
    kw_backup *backup = *link = rm.Alloc(sizeof *backup + name.length);
    *backup = (kw_backup){.name = {memcpy(backup + 1, name.bytes, name.length), name.length}, .kind = kind_of(name)};
    guard->count++;
    return backup;
}

static void clear_log(kw_backup *backup, backup_state state) {
    if (backup->log) rm.Free(backup->log);
    backup->log = NULL;
    backup->length = backup->capacity = 0;
    backup->state = state;
}

static void drop(kw_guard *guard, kw_backup **link) {
    kw_backup *backup = *link;
    *link = backup->next;
    clear_log(backup, UNREAD);
    rm.Free(backup);
    guard->count--;
}

/* Returns copies of the names in a bit mask of states. Any lookup can expire a tombstone, which frees its backup. */
static kw_list list_names(const kw_guard *guard, kw_arena *arena, unsigned states) {
    kw_buffer names = {.arena = arena};
    for (size_t i = 0; i < KW_GUARD_BUCKETS && guard->count > 0; i++) {
        for (const kw_backup *backup = guard->buckets[i]; backup; backup = backup->next)
            if (states >> backup->state & 1) kw_buffer_push(&names, kw_arena_copy(arena, backup->name));
    }
    return kw_buffer_list(&names);
}

/* ---- Logs */

static void append(kw_backup *backup, kw_list pairs) {
    size_t needed = backup->length;
    for (size_t i = 0; i < pairs.count; i++) needed += sizeof(size_t) + pairs.items[i].length;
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
    for (const kw_text *text = pairs.items; text < pairs.items + pairs.count; text++) {
        at = mempcpy(at, &(size_t){text->bytes ? text->length : DELETED}, sizeof(size_t));
        if (text->bytes) at = mempcpy(at, text->bytes, text->length);
    }
    backup->length = needed;
}

static void start_log(kw_backup *backup, kw_list pairs) {
    clear_log(backup, CURRENT);
    append(backup, pairs);
    backup->first_length = backup->length;
}

static kw_text take_text(kw_text *log) {
    size_t length;
    memcpy(&length, log->bytes, sizeof length);
    kw_text text = length == DELETED ? (kw_text){0} : (kw_text){log->bytes + sizeof length, length};
    *log = kw_text_from(*log, sizeof length + text.length);
    return text;
}

/* Returns copies of the remaining fields and their last values, in turns. */
static kw_list replay_log(const kw_backup *backup, kw_arena *arena) {
    struct {
        kw_text name, value;
    } * field;
    kw_table fields = {0};
    kw_buffer pairs = {.arena = arena};
    for (kw_text log = {backup->log, backup->length}; log.length;) {
        field = kw_table_put(&fields, arena, take_text(&log), sizeof *field);
        field->value = take_text(&log);
    }
    for (size_t i = 0; i < fields.capacity; i++) {
        field = (void *)fields.cells[i];
        if (!field || !field->value.bytes) continue;
        kw_buffer_push(&pairs, field->name);
        kw_buffer_push(&pairs, kw_arena_copy(arena, field->value));
    }
    return kw_buffer_list(&pairs);
}

/* ---- Following the keys */

void kw_guard_on_change(kw_guard *guard, kw_text name) {
    key_kind kind = kind_of(name);
    if (kind == OTHER_KEY || (kind != TOMBSTONE && !guard->is_active)) return;
    clear_log(find_or_add(guard, name), UNREAD);
    guard->has_unread = guard->is_active;
}

void kw_guard_on_removal(kw_guard *guard, kw_text name) {
    if (guard->count == 0 || kind_of(name) == OTHER_KEY) return;
    kw_backup **link = find_link(guard, name);
    if (*link) drop(guard, link);
}

void kw_guard_deactivate(kw_guard *guard) {
    for (size_t i = 0; i < KW_GUARD_BUCKETS; i++) {
        for (kw_backup **link = &guard->buckets[i]; *link;) {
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

void kw_guard_clear(kw_guard *guard) {
    for (size_t i = 0; i < KW_GUARD_BUCKETS; i++)
        while (guard->buckets[i]) drop(guard, &guard->buckets[i]);
    guard->has_unread = guard->has_evicted = false;
}

/* Pins a hash and backs it up, if it exists. Returns its contents. */
static kw_list read_hash(kw_guard *guard, kw_arena *arena, kw_text name) {
    kw_list pairs = guard->server->pin(name) ? guard->server->get_fields(arena, name) : (kw_list){0};
    if (pairs.count) start_log(find_or_add(guard, name), pairs);
    return pairs;
}

/* GET fails while the slot is being imported, so the timer tries again. */
static void read_tombstone(kw_guard *guard, kw_arena *arena, kw_text name) {
    kw_token outcome = kw_reply_head(guard->server->call(arena, LIST(TEXT("GET"), name), KW_CALL_READ));
    long long expiry_ms = guard->server->get_expiry(name);
    if (outcome.type == '$' && expiry_ms != KW_NO_KEY)
        start_log(find_or_add(guard, name), LIST(outcome.text, kw_arena_integer(arena, expiry_ms)));
}

void kw_guard_activate(kw_guard *guard) {
    guard->is_active = guard->has_unread = true;
    for (int slot = 0; slot < KW_SLOTS; slot++) {
        if (!guard->server->has_locks(slot)) continue;
        kw_arena arena = {0};
        kw_text hash = kw_slot_key(&arena, slot, "locks", TEXT(""));
        kw_list locks = *find_link(guard, hash) ? (kw_list){0} : read_hash(guard, &arena, hash);
        for (size_t i = 1; i < locks.count; i += 2) {
            kw_text record = kw_slot_key(&arena, slot, "txn:", kw_lock_parse(locks.items[i]).owner);
            if (!*find_link(guard, record)) (void)read_hash(guard, &arena, record);
        }
        kw_arena_clear(&arena);
    }
}

void kw_guard_on_fields(kw_guard *guard, kw_text name, kw_list pairs, bool is_new) {
    if (!guard->is_active || kind_of(name) == OTHER_KEY) return;
    if (!guard->server->pin(name)) {
        kw_guard_on_removal(guard, name);
        return;
    }
    kw_backup *backup = find_or_add(guard, name);
    if (is_new) {
        start_log(backup, pairs);
    } else if (backup->state == CURRENT && backup->length < 2 * backup->first_length + LOG_SLACK_BYTES) {
        append(backup, pairs);
    } else if (backup->state != TOO_LARGE) {
        kw_arena arena = {0};
        (void)read_hash(guard, &arena, name);
        kw_arena_clear(&arena);
    }
}

void kw_guard_refresh(kw_guard *guard, bool pins_all) {
    if (!guard->is_active || !(guard->has_unread || pins_all)) return;
    kw_arena arena = {0};
    kw_list names = list_names(guard, &arena, pins_all ? ~(1U << EVICTED) : 1U << UNREAD);
    guard->has_unread = false;
    for (size_t i = 0; i < names.count; i++) {
        if (!guard->server->pin(names.items[i])) kw_guard_on_removal(guard, names.items[i]);
        const kw_backup *backup = *find_link(guard, names.items[i]);
        if (!backup || backup->state != UNREAD) continue;
        if (backup->kind == TOMBSTONE)
            read_tombstone(guard, &arena, names.items[i]);
        else
            (void)read_hash(guard, &arena, names.items[i]);
    }
    kw_arena_clear(&arena);
}

/* ---- Evictions */

static kw_text eviction_mark(kw_arena *arena, kw_text key) {
    return kw_slot_key(arena, kw_text_slot(key), KW_EVICTED_KIND, key);
}

/*
 * A script may have read the key, and then update one of its fields. That would leave a fragment that looks like a
 * cached value. With the mark, the key is evicted again when its lock is released.
 */
static void mark_if_locked(const kw_step_server *server, kw_arena *arena, kw_text key) {
    int slot = kw_text_slot(key);
    if (!server->has_locks(slot) || kw_key_is_internal(key)) return;
    kw_text hash = kw_slot_key(arena, slot, "locks", TEXT(""));
    kw_text owner = kw_lock_parse(server->get_field(arena, hash, key)).owner;
    if (owner.length) (void)server->set_fields(hash, LIST(eviction_mark(arena, key), owner));
}

/*
 * A replica can be promoted after it has deleted the locks, and before it has restored them. It then takes the slot's
 * commands for applied, and would keep the old values. So the keys go first: a cache may miss, but must not be stale.
 */
static void evict_locked_keys(const kw_step_server *server, kw_arena *arena, kw_backup *backup) {
    kw_list locks = replay_log(backup, arena);
    for (size_t i = 0; i < locks.count; i += 2) {
        kw_text key = locks.items[i];
        if (kw_key_is_internal(key) || server->get_expiry(key) == KW_NO_KEY) continue;
        (void)server->evict(key);
        append(backup, LIST(eviction_mark(arena, key), kw_lock_parse(locks.items[i + 1]).owner));
    }
}

bool kw_guard_on_eviction(kw_guard *guard, kw_text name) {
    if (guard->count == 0) return false;
    kw_arena arena = {0};
    kw_backup *backup = *find_link(guard, name);
    bool can_restore = backup && backup->state == CURRENT;
    if (can_restore) {
        backup->state = EVICTED;
        guard->has_evicted = true;
        if (backup->kind == LOCKS) evict_locked_keys(guard->server, &arena, backup);
    } else if (backup) {
        kw_guard_on_removal(guard, name);
    } else if (guard->is_active) {
        mark_if_locked(guard->server, &arena, name);
    }
    kw_arena_clear(&arena);
    return can_restore;
}

/* The write starts a new backup. */
static void restore_key(kw_guard *guard, kw_arena *arena, kw_text name) {
    const kw_step_server *server = guard->server;
    const kw_backup *backup = *find_link(guard, name);
    if (!backup) return;
    kw_list pairs = replay_log(backup, arena);
    kw_guard_on_removal(guard, name);
    bool has_slot = !kw_reply_is_error(server->call(arena, LIST(TEXT("MEMORY"), TEXT("USAGE"), name), KW_CALL_READ));
    if (!has_slot || pairs.count == 0) return;
    if (kind_of(name) != TOMBSTONE) {
        (void)server->set_fields(name, pairs);
        return;
    }
    kw_list set = LIST(TEXT("SET"), name, pairs.items[0], TEXT("PXAT"), pairs.items[1]);
    if (kw_text_is(pairs.items[1], "-1")) set.count -= 2;
    (void)server->call(arena, set, 0);
    kw_guard_on_change(guard, name);
}

void kw_guard_restore(kw_guard *guard) {
    if (!guard->has_evicted) return;
    kw_arena arena = {0};
    kw_list names = list_names(guard, &arena, 1U << EVICTED);
    guard->has_evicted = false;
    for (size_t i = 0; i < names.count; i++) restore_key(guard, &arena, names.items[i]);
    kw_arena_clear(&arena);
    kw_guard_refresh(guard, false);
}
