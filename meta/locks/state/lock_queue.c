/*
 * The holder list and FIFO wait queue of each lock. A claim is granted when it is first in the queue and compatible
 * with the holders. A multi-lock wait needs this on all its locks. Waiters therefore cannot starve, and multi-lock
 * waits cannot deadlock, because they have the same order in every queue.
 *
 * Each step touches only a claim, its neighbors and its lock, regardless of list length.
 */
#include <string.h>

#include "base/error.h"
#include "meta/locks/state/lock_internal.h"
#include "raft/pages/bytes.h"

/* Returns the ID of the claim that identifies the wait to its client. */
static uint64_t waiter_of(const struct kw_claim *claim) {
    return claim->lead ? claim->lead : claim->id;
}

void kw_lock_queue_notify(const struct kw_meta_state *state, enum kw_lock_event_kind kind, const struct kw_claim *claim,
                          uint64_t waiter) {
    if (!state->listener) return;
    const struct kw_lock_event event = {
        .kind = kind,
        .id = claim->id,
        .version = claim->version,
        .ms = kind == KW_CLAIM_WAITS ? claim->wait_ms : claim->ttl_ms,
        .waiter = kind == KW_CLAIM_WAITS ? waiter_of(claim) : waiter,
        .claim = claim,
        .op = state->lock_op,
    };
    state->listener(state->listener_ctx, &event);
}

/* ---- lists ---- */

static void set_next(struct kw_meta_state *state, uint64_t id, uint64_t next) {
    kw_lock_store_set_claim_field(state, id, offsetof(struct kw_claim, next), next);
}

static void set_prev(struct kw_meta_state *state, uint64_t id, uint64_t prev) {
    kw_lock_store_set_claim_field(state, id, offsetof(struct kw_claim, prev), prev);
}

static void join_holders(struct kw_meta_state *state, struct kw_lock *lock, struct kw_claim *claim) {
    claim->prev = 0;
    claim->next = lock->first_holder;
    if (claim->next) set_prev(state, claim->next, claim->id);
    lock->first_holder = claim->id;
    lock->kind = claim->kind;
    lock->holders++;
}

static void join_queue(struct kw_meta_state *state, struct kw_lock *lock, struct kw_claim *claim) {
    claim->prev = lock->last_waiter;
    claim->next = 0;
    if (claim->prev)
        set_next(state, claim->prev, claim->id);
    else
        lock->first_waiter = claim->id;
    lock->last_waiter = claim->id;
    lock->waiters++;
}

static void leave_list(struct kw_meta_state *state, struct kw_lock *lock, const struct kw_claim *claim) {
    bool waits = claim->token == 0;
    if (claim->prev)
        set_next(state, claim->prev, claim->next);
    else if (waits)
        lock->first_waiter = claim->next;
    else
        lock->first_holder = claim->next;
    if (claim->next)
        set_prev(state, claim->next, claim->prev);
    else if (waits)
        lock->last_waiter = claim->prev;
    if (waits)
        lock->waiters--;
    else
        lock->holders--;
    if (lock->holders == 0) lock->kind = 0;
}

static void join_session(struct kw_meta_state *state, struct kw_claim *claim) {
    struct kw_lock_session session;
    bool found = kw_lock_store_read_session(state, claim->session, &session);
    KW_ASSERT(found);
    claim->older = session.newest;
    claim->newer = 0;
    if (claim->older) kw_lock_store_set_claim_field(state, claim->older, offsetof(struct kw_claim, newer), claim->id);
    session.newest = claim->id;
    session.claims++;
    kw_lock_store_write_session(state, claim->session, &session);
}

static void leave_session(struct kw_meta_state *state, const struct kw_claim *claim) {
    struct kw_lock_session session;
    bool found = kw_lock_store_read_session(state, claim->session, &session);
    KW_ASSERT(found);
    if (claim->older)
        kw_lock_store_set_claim_field(state, claim->older, offsetof(struct kw_claim, newer), claim->newer);
    if (claim->newer)
        kw_lock_store_set_claim_field(state, claim->newer, offsetof(struct kw_claim, older), claim->older);
    else
        session.newest = claim->older;
    session.claims--;
    kw_lock_store_write_session(state, claim->session, &session);
}

void kw_lock_queue_add(struct kw_meta_state *state, struct kw_claim *claim) {
    struct kw_arg name = kw_lock_store_claim_name(claim);
    struct kw_lock lock;
    kw_lock_store_read(state, &name, &lock);
    if (claim->token)
        join_holders(state, &lock, claim);
    else
        join_queue(state, &lock, claim);
    if (claim->session) join_session(state, claim);
    kw_lock_store_write_claim(state, claim);
    kw_lock_store_write(state, &name, &lock);
}

/* ---- standby sessions ---- */

/* Clears a standby entry. Returns the session that it named, or 0 if that does not exist. */
static uint64_t take_standby(struct kw_meta_state *state, uint64_t *entry) {
    struct kw_lock_session session;
    uint64_t id = *entry;
    *entry = 0;
    if (id == 0 || !kw_lock_store_read_session(state, id, &session)) return 0;
    if (session.standby > 0) session.standby--;
    kw_lock_store_write_session(state, id, &session);
    return id;
}

static void move_to_session(struct kw_meta_state *state, struct kw_claim *claim, uint64_t session) {
    leave_session(state, claim);
    claim->session = session;
    join_session(state, claim);
}

bool kw_lock_queue_has_session(const struct kw_claim *claim, uint64_t session) {
    for (unsigned i = 0; i < KW_CLAIM_STANDBY_MAX; i++) {
        if (claim->standby[i] == session) return true;
    }
    return claim->session == session;
}

unsigned kw_lock_queue_free_standby(const struct kw_meta_state *state, const struct kw_claim *claim) {
    struct kw_lock_session session;
    unsigned i = 0;
    while (i < KW_CLAIM_STANDBY_MAX && kw_lock_store_read_session(state, claim->standby[i], &session)) i++;
    return i;
}

void kw_lock_queue_add_session(struct kw_meta_state *state, struct kw_claim *claim, uint64_t session) {
    struct kw_lock_session previous;
    unsigned entry = kw_lock_queue_free_standby(state, claim);
    bool exists = kw_lock_store_read_session(state, claim->session, &previous);
    KW_ASSERT(exists && entry < KW_CLAIM_STANDBY_MAX);
    previous.standby++;
    kw_lock_store_write_session(state, claim->session, &previous);
    claim->standby[entry] = claim->session;
    move_to_session(state, claim, session);
}

bool kw_lock_queue_promote_standby(struct kw_meta_state *state, struct kw_claim *claim) {
    for (unsigned i = 0; i < KW_CLAIM_STANDBY_MAX; i++) {
        uint64_t session = take_standby(state, &claim->standby[i]);
        if (session == 0) continue;
        move_to_session(state, claim, session);
        kw_lock_store_write_claim(state, claim);
        return true;
    }
    return false;
}

/* ---- removal ---- */

/* Marks a lock for kw_lock_queue_settle. */
static void mark_dirty(struct kw_meta_state *state, const struct kw_arg *name) {
    kw_str_append_sized(&state->dirty_locks, 2, *name);
}

void kw_lock_queue_remove(struct kw_meta_state *state, const struct kw_claim *of) {
    uint64_t first = of->id, id = first;
    do {
        struct kw_claim claim;
        struct kw_lock lock;
        kw_lock_store_load_claim(state, id, &claim);
        kw_lock_queue_confirm_grant(state, &claim); /* the other locks of a grant stay held */
        struct kw_arg name = kw_lock_store_claim_name(&claim);
        kw_lock_store_read(state, &name, &lock);
        leave_list(state, &lock, &claim);
        if (claim.session) leave_session(state, &claim);
        for (unsigned i = 0; i < KW_CLAIM_STANDBY_MAX; i++) take_standby(state, &claim.standby[i]);
        kw_lock_store_delete_record(state, KW_META_CLAIMS, id);
        kw_lock_store_write(state, &name, &lock);
        kw_lock_queue_notify(state, KW_CLAIM_REMOVED, &claim, claim.token ? 0 : waiter_of(&claim));
        mark_dirty(state, &name);
        id = claim.sibling;
    } while (id && id != first);
}

/* ---- granting ---- */

static bool is_compatible(const struct kw_lock *lock, uint64_t kind, uint64_t limit) {
    if (lock->holders == 0) return true;
    if (lock->kind != kind || kind == KW_LOCK_EXCLUSIVE) return false;
    return kind == KW_LOCK_SHARED || lock->holders < limit;
}

bool kw_lock_queue_can_grant(const struct kw_lock *lock, uint64_t kind, uint64_t limit) {
    return lock->waiters == 0 && is_compatible(lock, kind, limit);
}

/* Returns true if the other claims of the same wait can also be granted. */
static bool siblings_grantable(const struct kw_meta_state *state, const struct kw_claim *of) {
    for (uint64_t id = of->sibling; id && id != of->id;) {
        struct kw_claim claim;
        struct kw_lock lock;
        kw_lock_store_load_claim(state, id, &claim);
        struct kw_arg name = kw_lock_store_claim_name(&claim);
        kw_lock_store_read(state, &name, &lock);
        if (lock.first_waiter != id || !is_compatible(&lock, claim.kind, claim.limit)) return false;
        id = claim.sibling;
    }
    return true;
}

/* Moves every claim of a wait from the queue to the holders. */
static void grant(struct kw_meta_state *state, uint64_t first) {
    uint64_t version = kw_meta_state_next_version(state), id = first;
    do {
        struct kw_claim claim;
        struct kw_lock lock;
        kw_lock_store_load_claim(state, id, &claim);
        struct kw_arg name = kw_lock_store_claim_name(&claim);
        kw_lock_store_read(state, &name, &lock);
        leave_list(state, &lock, &claim);
        uint64_t waiter = waiter_of(&claim);
        id = claim.sibling;
        claim.token = claim.version = version;
        claim.wait_ms = claim.lead = 0;
        if (claim.attempt == 0) claim.sibling = 0;
        join_holders(state, &lock, &claim);
        kw_lock_store_write_claim(state, &claim);
        kw_lock_store_write(state, &name, &lock);
        kw_lock_queue_notify(state, KW_CLAIM_HOLDS, &claim, waiter);
        if (id) mark_dirty(state, &name); /* the next waiter may be compatible too */
    } while (id && id != first);
}

static void grant_waiters(struct kw_meta_state *state, const struct kw_arg *name) {
    struct kw_lock lock;
    while (kw_lock_store_read(state, name, &lock) && lock.waiters > 0) {
        struct kw_claim claim;
        kw_lock_store_load_claim(state, lock.first_waiter, &claim);
        if (!is_compatible(&lock, claim.kind, claim.limit) || !siblings_grantable(state, &claim)) return;
        grant(state, claim.id);
    }
}

void kw_lock_queue_settle(struct kw_meta_state *state) {
    char text[KW_LOCK_NAME_MAX];
    for (size_t at = 0; at < state->dirty_locks.len;) {
        struct kw_arg name = {text, kw_get16(state->dirty_locks.data + at)};
        memcpy(text, state->dirty_locks.data + at + 2, name.len); /* granting can reallocate the list */
        at += 2 + name.len;
        grant_waiters(state, &name);
    }
    kw_str_clear(&state->dirty_locks);
}

/*
 * ---- provisional grants
 * The claims that one attempt acquired carry its ID and form a ring through `sibling`. They are confirmed or withdrawn
 * together, because a client that learns of one of them may rely on all of them.
 */

static bool is_provisional(const struct kw_claim *claim) {
    return claim->token != 0 && claim->attempt != 0;
}

/* Confirms the claim `*id` alone and advances `*id` to its sibling. Returns false when the ring is exhausted. */
static bool confirm_next(struct kw_meta_state *state, uint64_t *id, struct kw_claim *claim) {
    if (!kw_lock_store_read_claim(state, *id, claim) || !is_provisional(claim)) return false;
    *id = claim->sibling;
    claim->attempt = claim->sibling = 0;
    kw_lock_store_write_claim(state, claim);
    return true;
}

void kw_lock_queue_confirm_grant(struct kw_meta_state *state, struct kw_claim *claim) {
    struct kw_claim member;
    if (!is_provisional(claim)) return;
    for (uint64_t id = claim->id; confirm_next(state, &id, &member);) continue;
    claim->attempt = claim->sibling = 0;
}

/* Replaces the cached result of the withdrawn request with an error, so that a retry runs it again. */
static void invalidate_result(struct kw_meta_state *state, const struct kw_claim *claim) {
    unsigned char id[KW_REQUEST_ID_SIZE];
    kw_put64(id, claim->request_id[0]);
    kw_put64(id + 8, claim->request_id[1]);
    kw_dedup_replace(&state->requests, id, &(struct kw_meta_record_result){.code = KW_EUNKNOWN});
}

bool kw_lock_queue_withdraw_grant(struct kw_meta_state *state, const struct kw_lock_end *end) {
    struct kw_claim claim;
    if (end->session || !kw_lock_store_read_claim(state, end->id, &claim)) return false;
    if (claim.version != end->version || !is_provisional(&claim)) return false;
    kw_meta_state_next_version(state);
    invalidate_result(state, &claim);
    for (uint64_t id = end->id; confirm_next(state, &id, &claim);) {
        if (claim.count == 1) {
            kw_lock_queue_remove(state, &claim);
            continue;
        }
        claim.count--;
        claim.request_id[0] = claim.request_id[1] = 0;
        kw_lock_store_write_claim(state, &claim);
    }
    return true;
}
