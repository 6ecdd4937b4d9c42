/* A client's flush sets its holds with KW.HOLD (proxy/keyspace/flush.c), and a script's in emulator_database.c. */
#include "module/txn/flush_hold.h"

#include "module/txn/step_internal.h"

/* The second condition keeps a clock that was set back from prolonging a hold. */
static bool has_expired(const struct kw_flush_hold *hold, long long now_ms) {
    return hold->expires_ms <= now_ms || hold->expires_ms > now_ms + KW_MAX_FLUSH_HOLD_MS;
}

static void forget(struct kw_flush_holds *holds, struct kw_flush_hold *hold) {
    KW_MODULE_ASSERT(hold >= holds->items && hold < holds->items + holds->count);
    *hold = holds->items[--holds->count];
}

/* Forgets the hold that has expired first, because its flush is the most likely to have ended. */
static bool make_room(struct kw_flush_holds *holds, long long now_ms) {
    struct kw_flush_hold *oldest = NULL;
    for (struct kw_flush_hold *hold = holds->items; hold < holds->items + holds->count; hold++) {
        if (!has_expired(hold, now_ms)) continue;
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

static bool admits(struct kw_step *s, unsigned databases) {
    struct kw_flush_holds *holds = &s->server->node->flush_holds;
    long long now_ms = s->server->now_ms();
    for (size_t i = 0; i < holds->count; i++)
        if (mask_of(&holds->items[i]) & databases && !has_expired(&holds->items[i], now_ms)) return false;
    for (size_t i = holds->count; i-- > 0;)
        if (mask_of(&holds->items[i]) & databases) forget(holds, &holds->items[i]);
    return true;
}

bool kw_flush_hold_admits_locks(struct kw_step *s) {
    return s->server->node->flush_holds.count == 0 || admits(s, databases_of(s->keys));
}

bool kw_flush_hold_admits_commit(struct kw_step *s, struct kw_text_list keys) {
    if (s->server->node->flush_holds.count == 0) return true;
    unsigned databases = databases_of(keys);
    return admits(s, databases ? databases : ~0U);
}

bool kw_flush_hold_covers(const struct kw_flush_hold *hold, struct kw_text key) {
    return (mask_of(hold) & databases_of(LIST(key))) != 0;
}
