/*
 * Validates the lock state of a snapshot: every list is intact, and each claim is in exactly one. Each list is walked
 * from its lock, and each claim must point back to that lock and its predecessor. If the lists then hold as many claims
 * as the table, no claim is missing or duplicated.
 */
#include <string.h>

#include "raft/state/lock_internal.h"

static bool claim_is_valid(const struct kw_claim *claim) {
    struct kw_arg name = kw_claim_name(claim), owner = kw_claim_owner(claim);
    bool waits = claim->token == 0;
    return claim->id == kw_claim_id(&name, &owner) && claim->token <= claim->version && claim->count > 0 &&
           claim->kind <= KW_LOCK_COUNTING && (claim->kind == KW_LOCK_COUNTING) == (claim->limit > 0) &&
           waits == (claim->wait_ms > 0) && (waits || claim->attempt != 0 || claim->sibling == 0) &&
           (waits && claim->sibling != 0) == (claim->lead != 0);
}

/* Checks that the ring of a multi-lock wait is closed and belongs to one owner and one request. */
static bool ring_is_valid(const struct kw_meta_state *state, const struct kw_claim *of) {
    struct kw_claim claim;
    uint64_t id = of->sibling;
    for (unsigned i = 1; i <= KW_LOCK_NAMES_MAX && id; i++) {
        if (id == of->id) return i > 1;
        if (!kw_claim_read(state, id, &claim) || claim.token || claim.version != of->version) return false;
        if (claim.lead != of->lead) return false;
        if (claim.owner_len != of->owner_len || memcmp(claim.owner, of->owner, of->owner_len) != 0) return false;
        id = claim.sibling;
    }
    return of->sibling == 0;
}

/* Validates each claim on its own, and counts the claims that belong to a session. */
static bool check_claims(const struct kw_meta_state *state, uint64_t *in_sessions) {
    struct kw_ptable_item item;
    struct kw_claim claim;
    *in_sessions = 0;
    for (uint64_t cursor = 0; kw_ptable_next(state->tables[KW_META_CLAIMS], &cursor, &item);) {
        if (!kw_claim_decode(&claim, &item) || !claim_is_valid(&claim)) return false;
        *in_sessions += claim.session != 0;
    }
    return true;
}

/* Validates a lock's queue if `waits` is set, and otherwise its holder list. */
static bool list_is_valid(const struct kw_meta_state *state, const struct kw_arg *name, const struct kw_lock *lock,
                          bool waits) {
    uint64_t id = waits ? lock->first_waiter : lock->first_holder, prev = 0;
    for (uint64_t left = waits ? lock->waiters : lock->holders; left > 0; left--) {
        struct kw_claim claim;
        if (!kw_claim_read(state, id, &claim) || claim.prev != prev || (claim.token == 0) != waits) return false;
        if (claim.name_len != name->len || memcmp(claim.name, name->data, name->len) != 0) return false;
        if (waits ? !ring_is_valid(state, &claim) : claim.kind != lock->kind) return false;
        prev = id;
        id = claim.next;
    }
    return id == 0 && (!waits || prev == lock->last_waiter);
}

static bool check_locks(const struct kw_meta_state *state, uint64_t *in_lists) {
    struct kw_ptable_item item;
    struct kw_lock lock;
    *in_lists = 0;
    for (uint64_t cursor = 0; kw_ptable_next(state->tables[KW_META_LOCKS], &cursor, &item);) {
        struct kw_arg name = {item.key, item.key_len};
        if (!kw_lock_decode(&lock, &item) || lock.holders + lock.waiters == 0) return false;
        if (lock.holders > 1 && lock.kind == KW_LOCK_EXCLUSIVE) return false;
        if (lock.holders == 0 && lock.kind != 0) return false;
        if (!list_is_valid(state, &name, &lock, false) || !list_is_valid(state, &name, &lock, true)) return false;
        *in_lists += lock.holders + lock.waiters;
    }
    return true;
}

static bool session_is_valid(const struct kw_meta_state *state, uint64_t of, const struct kw_lock_session *session) {
    uint64_t id = session->newest, newer = 0;
    for (uint64_t left = session->claims; left > 0; left--) {
        struct kw_claim claim;
        if (!kw_claim_read(state, id, &claim) || claim.session != of || claim.newer != newer) return false;
        newer = id;
        id = claim.older;
    }
    return id == 0;
}

static bool check_sessions(const struct kw_meta_state *state, uint64_t *in_sessions) {
    struct kw_ptable_item item;
    struct kw_lock_session session;
    uint64_t id;
    *in_sessions = 0;
    for (uint64_t cursor = 0; kw_ptable_next(state->tables[KW_META_SESSIONS], &cursor, &item);) {
        if (!kw_lock_session_decode(&session, &id, &item) || id == 0 || id > session.version) return false;
        if (!session_is_valid(state, id, &session)) return false;
        *in_sessions += session.claims;
    }
    return true;
}

bool kw_lock_state_valid(const struct kw_meta_state *state) {
    uint64_t of_sessions, in_sessions, in_lists;
    return check_claims(state, &of_sessions) && check_locks(state, &in_lists) && check_sessions(state, &in_sessions) &&
           in_lists == kw_ptable_count(state->tables[KW_META_CLAIMS]) && in_sessions == of_sessions;
}
