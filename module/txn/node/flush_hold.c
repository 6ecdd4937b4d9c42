/* A client's flush sets its holds with KW.HOLD (proxy/keyspace/flush.c), and a script's in emulator/flush.c. */
#include "module/txn/node/flush_hold.h"

#include "module/lib/assert.h"
#include "module/lib/builder.h"
#include "module/lib/key.h"

/* About 200,000 short names. This also limits how long a page takes. */
enum { MAX_LOG_BYTES = 8 << 20 };

struct kw_flush_log_entry {
    struct kw_flush_log_entry *older;
    struct kw_text name;
};

/* The second condition keeps a clock that was set back from prolonging a hold or a log. */
static bool has_expired(long long expires_ms, long long now_ms) {
    return expires_ms <= now_ms || expires_ms > now_ms + KW_MAX_FLUSH_HOLD_MS;
}

static void forget(struct kw_flush_holds *holds, struct kw_flush_hold *hold) {
    KW_MODULE_ASSERT(hold >= holds->items && hold < holds->items + holds->count);
    kw_flush_hold_stop_log(hold);
    *hold = holds->items[--holds->count];
}

/* Forgets the hold that has expired first, because its flush is the most likely to have ended. */
static bool make_room(struct kw_flush_holds *holds, long long now_ms) {
    struct kw_flush_hold *oldest = NULL;
    for (struct kw_flush_hold *hold = holds->items; hold < holds->items + holds->count; hold++) {
        if (!has_expired(hold->expires_ms, now_ms) || hold->is_of_script) continue;
        if (!oldest || hold->expires_ms < oldest->expires_ms) oldest = hold;
    }
    if (oldest) forget(holds, oldest);
    return oldest != NULL;
}

struct kw_flush_hold *kw_flush_hold_find(struct kw_flush_holds *holds, struct kw_text id) {
    uint32_t owner = kw_text_hash(id);
    for (size_t i = 0; i < holds->count; i++)
        if (holds->items[i].owner == owner) return &holds->items[i];
    return NULL;
}

struct kw_flush_hold *kw_flush_hold_set(struct kw_flush_holds *holds, struct kw_text id, int database, long long now_ms,
                                        long long ttl_ms) {
    KW_MODULE_ASSERT(ttl_ms >= 0 && ttl_ms <= KW_MAX_FLUSH_HOLD_MS);
    struct kw_flush_hold *hold = kw_flush_hold_find(holds, id);
    if (!hold) {
        if (holds->count == KW_MAX_FLUSH_HOLDS && !make_room(holds, now_ms)) return NULL;
        hold = &holds->items[holds->count++];
        *hold = (struct kw_flush_hold){.owner = kw_text_hash(id), .database = database, .serial = ++holds->last_serial};
    }
    /* A script can call FLUSHALL after FLUSHDB. */
    if (hold->database != database) hold->database = KW_ALL_DATABASES;
    hold->expires_ms = now_ms + ttl_ms;
    return hold;
}

void kw_flush_hold_remove(struct kw_flush_holds *holds, struct kw_text id) {
    struct kw_flush_hold *hold = kw_flush_hold_find(holds, id);
    if (hold) forget(holds, hold);
}

/* ---- Other transactions */

static unsigned mask_of(const struct kw_flush_hold *hold) {
    return hold->database == KW_ALL_DATABASES ? ~0U : 1U << hold->database;
}

/* Returns the bit mask of the databases of the clients' keys in the list. */
static unsigned databases_of(struct kw_text_list keys) {
    unsigned databases = 0;
    for (size_t i = 0; i < keys.count; i++)
        if (!kw_key_is_internal(keys.items[i])) databases |= 1U << kw_key_database(keys.items[i]);
    return databases;
}

bool kw_flush_hold_has_scripts(const struct kw_flush_holds *holds) {
    for (size_t i = 0; i < holds->count; i++)
        if (holds->items[i].is_of_script) return true;
    return false;
}

bool kw_flush_hold_needs_marks(const struct kw_flush_holds *holds, long long now_ms) {
    for (const struct kw_flush_hold *hold = holds->items; hold < holds->items + holds->count; hold++)
        if (hold->is_of_script && has_expired(hold->expires_ms, now_ms)) return true;
    return holds->may_lack_scripts;
}

static bool admits(struct kw_flush_holds *holds, unsigned databases, uint64_t since_ms, long long now_ms) {
    for (const struct kw_flush_hold *hold = holds->items; hold < holds->items + holds->count; hold++) {
        bool is_in_force = !has_expired(hold->expires_ms, now_ms) && since_ms >= hold->since_ms;
        if (is_in_force && mask_of(hold) & databases) return false;
    }
    for (size_t i = holds->count; i-- > 0;)
        if (mask_of(&holds->items[i]) & databases) forget(holds, &holds->items[i]);
    return true;
}

bool kw_flush_hold_admits_locks(struct kw_flush_holds *holds, struct kw_text_list keys, uint64_t since_ms,
                                long long now_ms) {
    return admits(holds, databases_of(keys), since_ms, now_ms);
}

bool kw_flush_hold_admits_commit(struct kw_flush_holds *holds, struct kw_text_list keys, uint64_t since_ms,
                                 long long now_ms) {
    unsigned databases = databases_of(keys);
    return admits(holds, databases ? databases : ~0U, since_ms, now_ms);
}

bool kw_flush_hold_covers(const struct kw_flush_hold *hold, struct kw_text key) {
    return (mask_of(hold) & databases_of(KW_LIST(key))) != 0;
}

bool kw_flush_hold_covers_part_key(struct kw_text key, bool is_written KW_UNUSED, const void *hold) {
    return kw_flush_hold_covers(hold, key);
}

/* ---- The log of new keys */

void kw_flush_hold_stop_log(struct kw_flush_hold *hold) {
    kw_arena_deinit(&hold->log.arena);
    hold->log = (struct kw_flush_log){0};
}

static void restart_log(struct kw_flush_hold *hold, long long now_ms) {
    kw_flush_hold_stop_log(hold);
    hold->log.expires_ms = now_ms + KW_MAX_FLUSH_HOLD_MS;
}

void kw_flush_hold_start_log(struct kw_flush_holds *holds, struct kw_flush_hold *hold, long long now_ms) {
    restart_log(hold, now_ms);
    holds->may_have_logs = true;
}

bool kw_flush_hold_take_log(struct kw_flush_hold *hold, long long now_ms, struct kw_arena *arena,
                            struct kw_text_list *names) {
    *names = (struct kw_text_list){0};
    if (!hold->log.expires_ms) return false;
    struct kw_builder list = {.arena = arena};
    for (const struct kw_flush_log_entry *entry = hold->log.newest; entry; entry = entry->older)
        kw_builder_push(&list, kw_arena_copy(arena, entry->name));
    *names = kw_builder_list(&list);
    restart_log(hold, now_ms);
    return true;
}

void kw_flush_hold_log_key(struct kw_flush_hold *hold, struct kw_text key) {
    struct kw_flush_log *log = &hold->log;
    if (!log->expires_ms || !kw_flush_hold_covers(hold, key)) return;
    log->bytes += sizeof(*log->newest) + key.len;
    if (log->bytes > MAX_LOG_BYTES) {
        kw_flush_hold_stop_log(hold);
        return;
    }
    struct kw_flush_log_entry *entry = kw_arena_alloc(&log->arena, sizeof(*entry));
    *entry = (struct kw_flush_log_entry){log->newest, kw_arena_copy(&log->arena, key)};
    log->newest = entry;
}

void kw_flush_hold_expire_logs(struct kw_flush_holds *holds, long long now_ms) {
    holds->may_have_logs = false;
    for (struct kw_flush_hold *hold = holds->items; hold < holds->items + holds->count; hold++) {
        if (has_expired(hold->log.expires_ms, now_ms))
            kw_flush_hold_stop_log(hold);
        else
            holds->may_have_logs = true;
    }
}
