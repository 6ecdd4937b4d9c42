/* Suspends and resumes the expiration of locked keys. expiry.h states the rule. */
#include "module/txn/step/expiry.h"

#include "module/txn/node/stored_keys.h"

enum { POSTPONED_MS = 10 * 60 * 1000 };

struct overdue_key {
    struct kw_text name;
    long long expiry_ms;    /* the real expiry time, or 0 if the end of the step has nothing to restore */
    long long temporary_ms; /* what the key has instead, unless the transaction has changed its TTL */
    bool must_evict;
};

static void set_expiry(struct kw_expiry *expiry, struct kw_text key, long long at_ms) {
    if (!expiry->server->set_expiry(key, at_ms)) expiry->has_failed = true;
}

static struct overdue_key *add_overdue(struct kw_expiry *expiry, struct kw_text key) {
    return kw_arena_map_put(&expiry->overdue_keys, expiry->arena, key, sizeof(struct overdue_key));
}

/* Returns true if the key's current expiry time, `at_ms`, only stands for its real one. */
static bool is_temporary(const struct overdue_key *key, long long at_ms) {
    bool is_still_lost = key->temporary_ms == KW_NO_EXPIRY && at_ms == KW_NO_KEY;
    return key->expiry_ms != 0 && (at_ms == key->temporary_ms || is_still_lost);
}

/*
 * An allkeys-* policy can evict the lock, which has the only record of the expiry time. The key would then never
 * expire, so such a node only postpones the expiration. A longer transaction loses the key, as it could by eviction.
 */
struct kw_text kw_expiry_suspend(struct kw_expiry *expiry, struct kw_text key) {
    const struct kw_step_server *server = expiry->server;
    long long at_ms = server->get_expiry(key), real_ms = at_ms;
    struct overdue_key *overdue = kw_arena_map_get(&expiry->overdue_keys, key);
    if (overdue) {
        if (is_temporary(overdue, at_ms)) real_ms = overdue->expiry_ms;
        overdue->expiry_ms = 0;
    }
    if (real_ms < 0) return KW_TEXT("");
    if (server->has_evictable_locks()) {
        long long later_ms = server->now_ms() + POSTPONED_MS;
        if (at_ms < later_ms) set_expiry(expiry, key, later_ms);
    } else {
        set_expiry(expiry, key, KW_NO_EXPIRY);
    }
    return kw_arena_join(expiry->scratch,
                         KW_LIST(KW_TEXT(KW_DETAIL_EXPIRY), kw_arena_integer(expiry->scratch, real_ms)));
}

/* The server judges expiry by the time at which the step started, so one more millisecond lasts for all of it. */
void kw_expiry_set(struct kw_expiry *expiry, struct kw_text key, long long real_ms) {
    long long soon_ms = expiry->server->now_ms() + 1;
    long long wanted_ms = real_ms < soon_ms ? soon_ms : real_ms, at_ms = expiry->server->get_expiry(key);
    if (at_ms == KW_NO_KEY) {
        wanted_ms = KW_NO_EXPIRY; /* it was lost under its lock, and an INCR would create it without a TTL */
    } else if (at_ms != wanted_ms) {
        set_expiry(expiry, key, wanted_ms);
    }
    if (wanted_ms != real_ms) {
        struct overdue_key *overdue = add_overdue(expiry, key);
        overdue->expiry_ms = real_ms;
        overdue->temporary_ms = wanted_ms;
    }
}

bool kw_expiry_resume(struct kw_expiry *expiry, struct kw_text key, struct kw_text detail) {
    uint64_t real_ms;
    if (!kw_text_skip(&detail, KW_DETAIL_EXPIRY) || !kw_text_to_number(detail, INT64_MAX, &real_ms)) return false;
    kw_expiry_set(expiry, key, (long long)real_ms);
    return true;
}

void kw_expiry_evict_again(struct kw_expiry *expiry, struct kw_text key) {
    add_overdue(expiry, key)->must_evict = true;
}

/*
 * Otherwise, the next transaction could lock a key within its extra millisecond, and extend it again. A rate limiter's
 * window would then last for as long as its calls keep coming.
 */
void kw_expiry_settle(struct kw_expiry *expiry) {
    kw_expiry_fields_settle(expiry);
    for (size_t i = 0; i < expiry->overdue_keys.capacity; i++) {
        const struct overdue_key *key = (void *)expiry->overdue_keys.cells[i];
        if (!key) continue;
        if (key->must_evict) {
            if (!expiry->server->evict(key->name)) expiry->has_failed = true;
        } else if (is_temporary(key, expiry->server->get_expiry(key->name))) {
            set_expiry(expiry, key->name, key->expiry_ms);
        }
    }
}
