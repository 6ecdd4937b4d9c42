/*
 * Tests locks in the state machine: grant order, fencing tokens, release and expiry, queue integrity across snapshots
 * and random requests, and constant cost for long queues.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/machine.h"
#include "meta/state/dedup.h"
#include "meta/state/snapshot.h"
#include "meta/state/state.h"
#include "raft/pages/bytes.h"
#include "tests/unit/meta/next_record.h"

/* ---- helpers ---- */

enum { QUEUE_MAX = 20000, SECOND = 1000 };

static struct kw_arg arg(const char *text) {
    return (struct kw_arg){text, strlen(text)};
}

/* Builds a request from `owner` for the space-separated `names`. */
static struct kw_lock_request request_of(enum kw_lock_op op, const char *owner, const char *names) {
    struct kw_lock_request request = {.op = op, .owner = arg(owner), .queue_max = QUEUE_MAX};
    while (*names) {
        size_t len = strcspn(names, " ");
        request.names[request.name_count++] = (struct kw_arg){names, len};
        names += len + (names[len] == ' ');
    }
    return request;
}

/* Applies a request with request ID `id` (0 for none). */
static struct kw_meta_record_result apply_with_id(struct kw_meta_state *meta, const struct kw_lock_request *request,
                                                  uint64_t id) {
    struct kw_str value = {0};
    kw_lock_request_write(&value, request);
    struct kw_meta_record record = {.type = KW_META_RECORD_LOCK, .value = value.data, .value_len = value.len};
    if (id) kw_put64(record.request_id, id);
    struct kw_meta_record_result result = next(meta, &record);
    kw_str_deinit(&value);
    return result;
}

static struct kw_meta_record_result apply(struct kw_meta_state *meta, const struct kw_lock_request *request) {
    return apply_with_id(meta, request, 0);
}

/* Applies a request that must succeed, and returns the result's version. */
static uint64_t apply_ok(struct kw_meta_state *meta, const struct kw_lock_request *request) {
    struct kw_meta_record_result result = apply(meta, request);
    assert_int_equal(result.code, 0);
    return result.version;
}

static uint64_t lock_op(struct kw_meta_state *meta, enum kw_lock_op op, const char *owner, const char *names) {
    struct kw_lock_request request = request_of(op, owner, names);
    if (op == KW_LOCK_ACQUIRE) request.ttl_ms = SECOND;
    return apply_ok(meta, &request);
}

static uint64_t acquire(struct kw_meta_state *meta, const char *owner, const char *names) {
    return lock_op(meta, KW_LOCK_ACQUIRE, owner, names);
}

static uint64_t release(struct kw_meta_state *meta, const char *owner, const char *names) {
    return lock_op(meta, KW_LOCK_RELEASE, owner, names);
}

static uint64_t wait_for(struct kw_meta_state *meta, const char *owner, const char *names) {
    struct kw_lock_request request = request_of(KW_LOCK_ACQUIRE, owner, names);
    request.ttl_ms = SECOND;
    request.wait_ms = SECOND;
    return apply_ok(meta, &request) & ~KW_LOCK_WAITS;
}

/* Returns the owner's fencing token, or 0 if it does not hold the lock. */
static uint64_t token_of(const struct kw_meta_state *meta, const char *owner, const char *name) {
    struct kw_claim claim;
    struct kw_arg owner_arg = arg(owner), name_arg = arg(name);
    return kw_lock_store_find_claim(meta, &name_arg, &owner_arg, &claim) ? claim.token : 0;
}

static void assert_lock(const struct kw_meta_state *meta, const char *name, uint64_t holders, uint64_t waiters) {
    struct kw_lock lock;
    struct kw_arg name_arg = arg(name);
    assert_int_equal(kw_lock_store_read(meta, &name_arg, &lock), holders + waiters > 0);
    assert_int_equal(lock.holders, holders);
    assert_int_equal(lock.waiters, waiters);
}

static void serialize(struct kw_str *out, struct kw_meta_state *meta) {
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(meta);
    size_t count;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    kw_str_clear(out);
    for (size_t i = 0; i < count; i++) kw_str_append(out, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
}

/* Returns a copy of the state loaded from a snapshot, and asserts that it is identical. */
static struct kw_meta_state *reload(struct kw_meta_state *meta) {
    struct kw_str bytes = {0}, again = {0};
    struct kw_meta_state *fresh = kw_meta_state_new();
    char why[128] = "";
    serialize(&bytes, meta);
    if (kw_meta_machine_load(fresh, bytes.data, bytes.len, why, sizeof(why)) != 0) fail_msg("%s", why);
    serialize(&again, fresh);
    assert_int_equal(bytes.len, again.len);
    assert_memory_equal(bytes.data, again.data, bytes.len);
    kw_str_deinit(&bytes);
    kw_str_deinit(&again);
    return fresh;
}

/* ---- one lock ---- */

static void test_lock_is_exclusive(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t first = acquire(meta, "ann", "l");
    assert_true(first > 0);
    assert_int_equal(acquire(meta, "bob", "l"), 0);
    assert_int_equal(release(meta, "bob", "l"), 0);
    assert_int_equal(token_of(meta, "ann", "l"), first);
    assert_int_equal(release(meta, "ann", "l"), 1);
    assert_int_equal(release(meta, "ann", "l"), 0);
    assert_lock(meta, "l", 0, 0);
    uint64_t second = acquire(meta, "bob", "l");
    assert_true(second > first);
    assert_int_equal(acquire(meta, "ann", "m") > second, 1);
    kw_meta_state_free(meta);
}

/* Reentrant acquisitions are counted and return the original token. */
static void test_lock_is_reentrant(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t token = acquire(meta, "ann", "l");
    assert_int_equal(acquire(meta, "ann", "l"), token);
    assert_int_equal(acquire(meta, "ann", "l"), token);
    assert_int_equal(release(meta, "ann", "l"), 1);
    assert_int_equal(acquire(meta, "bob", "l"), 0);
    struct kw_lock_request all = request_of(KW_LOCK_RELEASE, "ann", "l");
    all.release_all = 1;
    assert_int_equal(apply_ok(meta, &all), 1);
    assert_true(acquire(meta, "bob", "l") > token);
    struct kw_lock_request shared = request_of(KW_LOCK_ACQUIRE, "bob", "l");
    shared.kind = KW_LOCK_SHARED;
    assert_int_equal(apply(meta, &shared).code, KW_ECONFLICT); /* held in another mode */
    kw_meta_state_free(meta);
}

static void test_waiters_are_granted_in_order(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t last = acquire(meta, "0", "l");
    static const char *const owners[] = {"1", "2", "3", "4", "5"};
    for (size_t i = 0; i < KW_ARRAY_LEN(owners); i++) assert_true(wait_for(meta, owners[i], "l") > 0);
    assert_lock(meta, "l", 1, 5);
    assert_int_equal(lock_op(meta, KW_LOCK_CANCEL, "2", "l"), 1); /* from the middle */
    assert_int_equal(lock_op(meta, KW_LOCK_CANCEL, "5", "l"), 1); /* the last */
    assert_int_equal(lock_op(meta, KW_LOCK_CANCEL, "0", "l"), 0); /* a holder, not a waiter */
    assert_int_equal(release(meta, "3", "l"), 0);                 /* also cancels the wait */
    wait_for(meta, "6", "l");
    struct kw_meta_state *fresh = reload(meta);
    kw_meta_state_free(meta);
    static const char *const order[] = {"0", "1", "4", "6"};
    for (size_t i = 1; i < KW_ARRAY_LEN(order); i++) {
        assert_int_equal(acquire(fresh, "new", "l"), 0);
        assert_int_equal(release(fresh, order[i - 1], "l"), 1);
        assert_true(token_of(fresh, order[i], "l") > last);
        last = token_of(fresh, order[i], "l");
    }
    release(fresh, "6", "l");
    assert_lock(fresh, "l", 0, 0);
    kw_meta_state_free(fresh);
}

static struct kw_meta_record_result acquire_kind(struct kw_meta_state *meta, const char *owner, enum kw_lock_kind kind,
                                                 uint64_t limit, uint64_t wait_ms) {
    struct kw_lock_request request = request_of(KW_LOCK_ACQUIRE, owner, "l");
    request.kind = kind;
    request.limit = limit;
    request.wait_ms = wait_ms;
    request.ttl_ms = SECOND;
    return apply(meta, &request);
}

/* Readers that arrive after a waiting writer queue behind it. */
static void test_readers_share_lock(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    assert_true(acquire_kind(meta, "r1", KW_LOCK_SHARED, 0, 0).version > 0);
    assert_true(acquire_kind(meta, "r2", KW_LOCK_SHARED, 0, 0).version > 0);
    assert_int_equal(acquire(meta, "w", "l"), 0);
    wait_for(meta, "w", "l");
    assert_int_equal(acquire_kind(meta, "r3", KW_LOCK_SHARED, 0, 0).version, 0);
    acquire_kind(meta, "r3", KW_LOCK_SHARED, 0, SECOND);
    acquire_kind(meta, "r4", KW_LOCK_SHARED, 0, SECOND);
    assert_lock(meta, "l", 2, 3);
    release(meta, "r1", "l");
    assert_int_equal(token_of(meta, "w", "l"), 0);
    release(meta, "r2", "l");
    assert_true(token_of(meta, "w", "l") > 0);
    assert_lock(meta, "l", 1, 2);
    release(meta, "w", "l");
    assert_lock(meta, "l", 2, 0);
    assert_true(token_of(meta, "r4", "l") > token_of(meta, "r3", "l")); /* one token per grant */
    kw_meta_state_free(meta);
}

static void test_counting_lock_enforces_limit(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    assert_true(acquire_kind(meta, "1", KW_LOCK_COUNTING, 2, 0).version > 0);
    assert_true(acquire_kind(meta, "2", KW_LOCK_COUNTING, 2, 0).version > 0);
    assert_int_equal(acquire_kind(meta, "3", KW_LOCK_COUNTING, 2, 0).version, 0);
    assert_int_equal(acquire_kind(meta, "r", KW_LOCK_SHARED, 0, 0).version, 0);
    acquire_kind(meta, "3", KW_LOCK_COUNTING, 2, SECOND);
    release(meta, "1", "l");
    assert_true(token_of(meta, "3", "l") > 0);
    assert_int_equal(lock_op(meta, KW_LOCK_FORCE, "", "l"), 2);
    assert_lock(meta, "l", 0, 0);
    kw_meta_state_free(meta);
}

/* ---- several locks ---- */

static void test_multi_lock_is_atomic(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    acquire(meta, "ann", "b");
    assert_int_equal(acquire(meta, "bob", "a b c"), 0);
    assert_lock(meta, "a", 0, 0);
    assert_true(wait_for(meta, "bob", "a b c") > 0);
    assert_int_equal(acquire(meta, "cat", "c"), 0); /* bob is first in the queue */
    wait_for(meta, "cat", "c");
    assert_int_equal(acquire(meta, "bob", "a b c"), 0); /* does not wait */
    struct kw_lock_request part = request_of(KW_LOCK_ACQUIRE, "bob", "a b");
    part.wait_ms = SECOND;
    assert_int_equal(apply(meta, &part).code, KW_ECONFLICT); /* bob waits for three locks */
    struct kw_meta_state *fresh = reload(meta);
    kw_meta_state_free(meta);
    release(fresh, "ann", "b");
    uint64_t token = token_of(fresh, "bob", "a");
    assert_true(token > 0);
    assert_int_equal(token_of(fresh, "bob", "b"), token);
    assert_int_equal(token_of(fresh, "bob", "c"), token);
    assert_int_equal(acquire(fresh, "bob", "a b c"), token);
    assert_int_equal(release(fresh, "bob", "a b c"), 3);
    assert_int_equal(release(fresh, "bob", "a b c"), 3); /* acquired twice */
    assert_true(token_of(fresh, "cat", "c") > token);
    assert_lock(fresh, "a", 0, 0);
    kw_meta_state_free(fresh);
}

/* Canceling the wait for one lock cancels it for all, which unblocks later waiters. */
static void test_cancel_leaves_all_queues(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    acquire(meta, "ann", "b");
    wait_for(meta, "bob", "a b");
    wait_for(meta, "cat", "a");
    wait_for(meta, "dan", "b a");
    assert_int_equal(lock_op(meta, KW_LOCK_CANCEL, "bob", "b"), 1);
    assert_true(token_of(meta, "cat", "a") > 0);
    release(meta, "cat", "a");
    assert_int_equal(token_of(meta, "dan", "a"), 0);
    release(meta, "ann", "b");
    assert_true(token_of(meta, "dan", "a") > 0);
    assert_lock(meta, "a", 1, 0);
    kw_meta_state_free(meta);
}

/* ---- expiry and sessions ---- */

static uint64_t expire_claim(struct kw_meta_state *meta, const char *owner, const char *name, uint64_t version) {
    struct kw_arg owner_arg = arg(owner), name_arg = arg(name);
    struct kw_lock_request request = {.op = KW_LOCK_END, .end_count = 1};
    request.ends[0] = (struct kw_lock_end){kw_lock_store_claim_id(&name_arg, &owner_arg), version, false};
    return apply_ok(meta, &request);
}

static void test_renewal_overrides_stale_expiry(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t token = acquire(meta, "ann", "l");
    wait_for(meta, "bob", "l");
    assert_int_equal(lock_op(meta, KW_LOCK_RENEW, "bob", "l"), 0);
    assert_int_equal(lock_op(meta, KW_LOCK_RENEW, "ann", "l"), 1);
    assert_int_equal(expire_claim(meta, "ann", "l", token), 0);
    assert_int_equal(token_of(meta, "ann", "l"), token);
    struct kw_claim claim;
    struct kw_arg owner_arg = arg("ann"), name_arg = arg("l");
    assert_true(kw_lock_store_find_claim(meta, &name_arg, &owner_arg, &claim));
    assert_int_equal(expire_claim(meta, "ann", "l", claim.version), 1);
    assert_true(token_of(meta, "bob", "l") > token);
    assert_int_equal(lock_op(meta, KW_LOCK_RENEW, "ann", "l"), 0);
    kw_meta_state_free(meta);
}

static void test_session_locks_share_one_lease(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_lock_request open = {.op = KW_SESSION_OPEN, .ttl_ms = SECOND};
    uint64_t one = apply_ok(meta, &open), two = apply_ok(meta, &open);
    assert_true(two > one);
    struct kw_lock_request request = request_of(KW_LOCK_ACQUIRE, "ann", "a");
    request.session = one;
    assert_true(apply_ok(meta, &request) > 0);
    request.names[0] = arg("b");
    assert_true(apply_ok(meta, &request) > 0);
    request.names[0] = arg("c");
    request.session = two;
    assert_true(apply_ok(meta, &request) > 0);
    request.session = one;
    request.owner = arg("bob");
    request.wait_ms = SECOND;
    assert_true(apply_ok(meta, &request) > 0); /* waits for c */
    request.session = 7;
    request.names[0] = arg("x");
    assert_int_equal(apply(meta, &request).code, KW_EUNKNOWN);

    struct kw_lock_request keep = {.op = KW_SESSION_KEEP, .session = one};
    assert_int_equal(apply_ok(meta, &keep), 1);
    struct kw_lock_request end = {.op = KW_LOCK_END, .end_count = 1, .ends = {{one, one, true}}};
    assert_int_equal(apply_ok(meta, &end), 0); /* renewed since that version */
    struct kw_meta_state *fresh = reload(meta);
    kw_meta_state_free(meta);
    release(fresh, "ann", "a"); /* the session's older claim */
    struct kw_lock_request close = {.op = KW_SESSION_CLOSE, .session = one};
    assert_int_equal(apply_ok(fresh, &close), 1);
    assert_int_equal(apply_ok(fresh, &close), 0);
    assert_int_equal(apply_ok(fresh, &keep), 0);
    assert_lock(fresh, "b", 0, 0);
    assert_lock(fresh, "c", 1, 0);
    kw_meta_state_free(fresh);
}

/* ---- retries ---- */

static void test_acquire_is_idempotent(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_lock_request request = request_of(KW_LOCK_ACQUIRE, "ann", "l");
    request.ttl_ms = SECOND;
    uint64_t token = apply_with_id(meta, &request, 1).version;
    assert_int_equal(apply_with_id(meta, &request, 1).version, token);
    assert_int_equal(expire_claim(meta, "ann", "l", token), 0); /* the retry renewed the lease */
    assert_int_equal(release(meta, "ann", "l"), 1);
    assert_int_equal(token_of(meta, "ann", "l"), 0);
    assert_int_equal(apply_with_id(meta, &request, 1).version, 0); /* the lock is not acquired again */
    assert_int_equal(token_of(meta, "ann", "l"), 0);

    acquire(meta, "bob", "l");
    request.wait_ms = SECOND;
    uint64_t wait = apply_with_id(meta, &request, 2).version;
    assert_true(apply_with_id(meta, &request, 2).version & KW_LOCK_WAITS);
    assert_true(wait & KW_LOCK_WAITS);
    assert_int_equal(expire_claim(meta, "ann", "l", wait & ~KW_LOCK_WAITS), 0);
    assert_true(apply_with_id(meta, &request, 3).version > wait); /* a new request replaces the wait */
    assert_lock(meta, "l", 1, 1);
    release(meta, "bob", "l");
    assert_int_equal(release(meta, "ann", "l"), 1);
    assert_lock(meta, "l", 0, 0);
    kw_meta_state_free(meta);
}

/* ---- provisional grants ---- */

static struct kw_lock_request attempt_of(const char *names, uint64_t attempt) {
    struct kw_lock_request request = request_of(KW_LOCK_ACQUIRE, "ann", names);
    request.ttl_ms = SECOND;
    request.attempt = attempt;
    return request;
}

/* Acquires as "ann", with request ID `id`. */
static uint64_t acquire_as(struct kw_meta_state *meta, const char *names, uint64_t id, uint64_t attempt) {
    struct kw_lock_request request = attempt_of(names, attempt);
    return apply_with_id(meta, &request, id).version;
}

static struct kw_claim claim_of_ann(const struct kw_meta_state *meta, const char *name) {
    struct kw_claim claim;
    struct kw_arg owner_arg = arg("ann"), name_arg = arg(name);
    assert_true(kw_lock_store_find_claim(meta, &name_arg, &owner_arg, &claim));
    return claim;
}

/* Withdraws the claim at its current version, so that only a confirmation can prevent it. */
static uint64_t withdraw(struct kw_meta_state *meta, const char *name) {
    struct kw_claim claim = claim_of_ann(meta, name);
    struct kw_lock_request request = {
        .op = KW_LOCK_WITHDRAW, .end_count = 1, .ends = {{claim.id, claim.version, false}}};
    return apply_ok(meta, &request);
}

static void test_withdrawn_request_runs_again(void **state KW_UNUSED) {
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t token = acquire_as(meta, "a b", 1, 11);
    assert_int_equal(acquire_as(meta, "a b", 1, 11), token); /* a resend of the same attempt confirms nothing */
    struct kw_meta_state *fresh = reload(meta);
    assert_int_equal(withdraw(fresh, "b"), 1);
    assert_lock(fresh, "a", 0, 0);
    assert_lock(fresh, "b", 0, 0);
    assert_true(acquire_as(fresh, "a b", 1, 12) > token);
    kw_meta_state_free(fresh);
    kw_meta_state_free(meta);
}

static void test_later_request_confirms_entire_grant(void **state KW_UNUSED) {
    static const enum kw_lock_op ops[] = {KW_LOCK_ACQUIRE, KW_LOCK_CHECK, KW_LOCK_RENEW, KW_LOCK_RELEASE};
    for (size_t i = 0; i < KW_ARRAY_LEN(ops); i++) {
        struct kw_meta_state *meta = kw_meta_state_new();
        struct kw_lock_request request = request_of(ops[i], "ann", "b");
        if (ops[i] == KW_LOCK_ACQUIRE) request = attempt_of("b", 12);
        acquire_as(meta, "a b c", 1, 11);
        assert_false(kw_lock_is_noop(meta, &request));
        assert_true(apply_ok(meta, &request) > 0);
        assert_int_equal(withdraw(meta, "a"), 0);
        assert_int_equal(withdraw(meta, "c"), 0);
        kw_meta_state_free(meta);
    }
}

static void test_withdraw_undoes_one_reentrant_acquire(void **state KW_UNUSED) {
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t token = acquire_as(meta, "l", 1, 11);
    acquire_as(meta, "l", 2, 12);
    assert_int_equal(withdraw(meta, "l"), 1);
    assert_int_equal(withdraw(meta, "l"), 0);
    assert_int_equal(claim_of_ann(meta, "l").count, 1);
    assert_int_equal(acquire_as(meta, "l", 2, 13), token);
    assert_int_equal(acquire_as(meta, "l", 1, 14), token); /* the retry of an earlier request */
    assert_int_equal(withdraw(meta, "l"), 0);
    assert_int_equal(claim_of_ann(meta, "l").count, 2);
    kw_meta_state_free(meta);
}

static void evict_cached_results(struct kw_meta_state *meta) {
    static uint64_t id = 1000;
    struct kw_lock_request request = request_of(KW_LOCK_CANCEL, "bob", "other");
    for (unsigned i = 0; i < KW_DEDUP_MAX; i++) apply_with_id(meta, &request, id++);
}

static void test_retry_is_safe_after_result_eviction(void **state KW_UNUSED) {
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_lock_request unlock = request_of(KW_LOCK_RELEASE, "ann", "l");
    uint64_t token = acquire_as(meta, "l", 1, 11);
    evict_cached_results(meta);
    assert_int_equal(acquire_as(meta, "l", 1, 12), token);
    assert_int_equal(claim_of_ann(meta, "l").count, 1);
    assert_int_equal(withdraw(meta, "l"), 0);
    acquire_as(meta, "l", 2, 13);
    assert_int_equal(apply_with_id(meta, &unlock, 3).version, 1);
    evict_cached_results(meta);
    assert_int_equal(apply_with_id(meta, &unlock, 3).version, 1);
    assert_int_equal(token_of(meta, "ann", "l"), token);
    kw_meta_state_free(meta);
}

static void test_claim_lasts_until_last_session_closes(void **state KW_UNUSED) {
    enum { SESSIONS = KW_CLAIM_STANDBY_MAX + 1 };
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_lock_request open = {.op = KW_SESSION_OPEN, .ttl_ms = SECOND}, request = attempt_of("a b", 0);
    uint64_t sessions[SESSIONS + 1];
    for (unsigned i = 0; i <= SESSIONS; i++) {
        request.session = sessions[i] = apply_ok(meta, &open);
        assert_int_equal(apply_with_id(meta, &request, 1).code, i < SESSIONS ? 0 : KW_ELIMIT);
    }
    request.session = 0;
    assert_int_equal(apply(meta, &request).code, KW_ECONFLICT); /* its lease could outlast the sessions */
    struct kw_meta_state *fresh = reload(meta);
    for (unsigned i = SESSIONS; i-- > 0;) {
        assert_lock(fresh, "a", 1, 0);
        assert_lock(fresh, "b", 1, 0);
        apply_ok(fresh, &(struct kw_lock_request){.op = KW_SESSION_CLOSE, .session = sessions[i]});
    }
    assert_lock(fresh, "a", 0, 0);
    kw_meta_state_free(fresh);
    kw_meta_state_free(meta);
}

/* ---- limits and protected tables ---- */

static void test_full_queue_rejects_waiter(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_lock_request request = request_of(KW_LOCK_ACQUIRE, "1", "l");
    request.queue_max = 1;
    request.wait_ms = SECOND;
    acquire(meta, "0", "l");
    assert_int_equal(apply(meta, &request).code, 0);
    request.owner = arg("2");
    struct kw_meta_record_result result = apply(meta, &request);
    assert_int_equal(result.code, KW_ELIMIT);
    assert_int_equal(result.version, 1);
    assert_lock(meta, "l", 1, 1);
    kw_meta_state_free(meta);
}

static void test_rejects_invalid_requests(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    char big[KW_LOCK_NAME_MAX + 2];
    memset(big, 'x', sizeof(big));
    big[KW_LOCK_NAME_MAX + 1] = '\0';
    struct kw_lock_request requests[] = {
        request_of(KW_LOCK_ACQUIRE, "ann", ""),
        request_of(KW_LOCK_ACQUIRE, "", "l"),
        request_of(KW_LOCK_ACQUIRE, "ann", "l m l"),
        request_of(KW_LOCK_ACQUIRE, "ann", big),
        request_of(KW_LOCK_END, "", ""),
        request_of((enum kw_lock_op)0, "ann", "l"),
        request_of((enum kw_lock_op)(KW_LOCK_WITHDRAW + 1), "ann", "l"),
        request_of(KW_SESSION_OPEN, "", ""),
        request_of(KW_LOCK_ACQUIRE, "ann", "l"),
        request_of(KW_LOCK_ACQUIRE, "ann", "l"),
    };
    requests[8].kind = KW_LOCK_COUNTING; /* without a limit */
    requests[9].kind = 3;
    for (size_t i = 0; i < KW_ARRAY_LEN(requests); i++) assert_int_equal(apply(meta, &requests[i]).code, KW_EINVALID);
    struct kw_lock_request longest = request_of(KW_LOCK_ACQUIRE, "ann", big + 1);
    assert_int_equal(apply(meta, &longest).code, 0);

    struct kw_str value = {0};
    struct kw_lock_request read;
    kw_lock_request_write(&value, &longest);
    for (size_t len = 0; len < value.len; len++) {
        char *exact = kw_malloc(len);
        memcpy(exact, value.data, len);
        assert_false(kw_lock_request_read(&read, exact, len));
        kw_free(exact);
    }
    assert_true(kw_lock_request_read(&read, value.data, value.len));
    kw_str_append(&value, "", 1);
    assert_false(kw_lock_request_read(&read, value.data, value.len));
    kw_str_deinit(&value);
    kw_meta_state_free(meta);
}

static struct kw_meta_record_result write_directly(struct kw_meta_state *meta, enum kw_meta_record_type type,
                                                   enum kw_meta_table table) {
    return next(meta, &(struct kw_meta_record){.type = type,
                                               .table = table,
                                               .expect = KW_EXPECT_ANY,
                                               .key = "l",
                                               .key_len = 1,
                                               .value = "mine",
                                               .value_len = 4});
}

static void test_rejects_direct_writes_to_lock_tables(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    assert_true(acquire(meta, "ann", "l") > 0);
    static const enum kw_meta_table tables[] = {KW_META_LOCKS, KW_META_CLAIMS, KW_META_SESSIONS};
    for (size_t i = 0; i < KW_ARRAY_LEN(tables); i++) {
        assert_int_equal(write_directly(meta, KW_META_RECORD_PUT, tables[i]).code, KW_EINVALID);
        assert_int_equal(write_directly(meta, KW_META_RECORD_DELETE, tables[i]).code, KW_EINVALID);
    }
    assert_int_equal(kw_pages_table_count(kw_meta_state_table(meta, KW_META_SESSIONS)), 0);
    assert_lock(meta, "l", 1, 0);
    kw_meta_state_free(meta);
}

/* ---- backups ---- */

/* The old cluster may have granted more locks after the backup was taken. */
static void test_tokens_increase_across_restore(void **state) {
    (void)state;
    struct kw_meta_state *old = kw_meta_state_new(), *meta = kw_meta_state_new();
    uint64_t held = acquire(old, "ann", "l");
    struct kw_str backup = {0}, scratch = {0};
    struct kw_meta_record part;
    serialize(&backup, old);
    for (int i = 0; i < 1000; i++) {
        acquire(old, "bob", "m");
        release(old, "bob", "m");
    }
    uint64_t last = acquire(old, "bob", "m");
    assert_true(kw_meta_machine_restore_part(&part, &scratch, backup.data, backup.len, 0));
    assert_int_equal(next(meta, &part).code, 0);
    uint64_t reissued = token_of(meta, "ann", "l");
    assert_true(reissued > held && reissued > last);
    uint64_t token = acquire(meta, "cat", "m");
    assert_true(token > reissued && token < UINT64_C(1) << 53);
    kw_str_deinit(&backup);
    kw_str_deinit(&scratch);
    kw_meta_state_free(old);
    kw_meta_state_free(meta);
}

/* ---- random requests ---- */

static uint64_t seed;

static uint32_t pick(uint32_t below) {
    seed = seed * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)((seed >> 33) % below);
}

static const char *const some_owners[] = {"ann", "bob", "cat", "dan", "eve", "fay"};
static const char *const some_names[] = {"a", "b", "c", "d", "a b", "b c", "c a", "a b c d", "d c"};

static struct kw_lock_request random_request(const uint64_t *sessions) {
    enum kw_lock_op op = pick(2) ? KW_LOCK_ACQUIRE : (enum kw_lock_op)(1 + pick(KW_LOCK_WITHDRAW));
    if (op >= KW_SESSION_OPEN && op <= KW_SESSION_CLOSE && pick(4)) op = KW_LOCK_RELEASE;
    bool about_locks = op <= KW_LOCK_FORCE || op == KW_LOCK_CHECK;
    struct kw_lock_request request =
        request_of(op, about_locks && op != KW_LOCK_FORCE ? some_owners[pick(KW_ARRAY_LEN(some_owners))] : "",
                   about_locks ? some_names[pick(KW_ARRAY_LEN(some_names))] : "");
    if (op == KW_LOCK_ACQUIRE) {
        request.kind = pick(3) ? KW_LOCK_EXCLUSIVE : 1 + pick(2);
        request.limit = request.kind == KW_LOCK_COUNTING ? 1 + pick(3) : 0;
        request.wait_ms = pick(3) ? SECOND : 0;
        request.queue_max = 4;
        request.attempt = pick(4);
    }
    if (op == KW_LOCK_ACQUIRE || op == KW_SESSION_OPEN) request.ttl_ms = SECOND;
    if (op == KW_SESSION_KEEP || op == KW_SESSION_CLOSE || (op == KW_LOCK_ACQUIRE && pick(3) == 0)) {
        request.session = sessions[pick(4)];
    }
    return request;
}

/* Targets a random existing claim, sometimes with a stale version. */
static void random_end(const struct kw_meta_state *meta, struct kw_lock_request *request) {
    struct kw_claim claim;
    uint64_t cursor = 0;
    request->end_count = 1;
    request->ends[0] = (struct kw_lock_end){1, 1, false};
    for (uint32_t i = pick(8); kw_lock_store_next_claim(meta, &cursor, &claim) && i > 0; i--) {
        request->ends[0] = (struct kw_lock_end){claim.id, claim.version - !pick(4), false};
    }
}

/* Asserts that no exclusive lock has two holders and that no waiter is left on a free lock. */
static void check_locks(const struct kw_meta_state *meta) {
    struct kw_arg name;
    struct kw_lock lock;
    for (uint64_t cursor = 0; kw_lock_store_next(meta, &cursor, &name, &lock);) {
        assert_true(lock.holders < 2 || lock.kind != KW_LOCK_EXCLUSIVE);
        struct kw_claim first, sibling;
        if (lock.holders || !kw_lock_store_read_claim(meta, lock.first_waiter, &first)) continue;
        assert_true(first.sibling != 0); /* it must be waiting for another lock too */
        bool blocked = false;
        for (sibling = first; kw_lock_store_read_claim(meta, sibling.sibling, &sibling) && sibling.id != first.id;) {
            struct kw_arg other = {sibling.name, sibling.name_len};
            kw_lock_store_read(meta, &other, &lock);
            blocked = blocked || lock.holders > 0 || lock.first_waiter != sibling.id;
        }
        assert_true(blocked);
    }
}

static uint64_t highest_token(const struct kw_meta_state *meta) {
    struct kw_claim claim;
    uint64_t highest = 0;
    for (uint64_t cursor = 0; kw_lock_store_next_claim(meta, &cursor, &claim);) {
        if (claim.token > highest) highest = claim.token;
    }
    return highest;
}

static void test_random_requests_keep_invariants(void **state) {
    (void)state;
    struct kw_meta_state *meta = kw_meta_state_new();
    uint64_t sessions[4] = {0}, granted = 0;
    seed = 5;
    for (unsigned i = 0; i < 30000; i++) {
        struct kw_lock_request request = random_request(sessions);
        if (request.op == KW_LOCK_END || request.op == KW_LOCK_WITHDRAW) random_end(meta, &request);
        uint64_t highest = highest_token(meta);
        struct kw_meta_record_result result = apply_with_id(meta, &request, pick(3) ? 0 : 1 + pick(3000));
        /* A reused request ID may return the cached result of another kind of request. */
        if (request.op == KW_SESSION_OPEN && result.code == 0 && !result.duplicate) sessions[pick(4)] = result.version;
        assert_true(result.code != KW_EINVALID || request.session == 0);
        if (highest_token(meta) > highest) {
            assert_true(highest_token(meta) > granted);
            granted = highest_token(meta);
        }
        check_locks(meta);
        if (i % 500) continue;
        struct kw_meta_state *fresh = reload(meta);
        kw_meta_state_free(meta);
        meta = fresh;
    }
    assert_true(granted > 5000);
    kw_meta_state_free(meta);
}

/* ---- performance ---- */

static void fill_queue(struct kw_meta_state *meta, unsigned waiters) {
    char owner[32];
    for (unsigned i = 0; i <= waiters; i++) {
        snprintf(owner, sizeof(owner), "owner %u", i);
        wait_for(meta, owner, "l");
    }
}

enum { ROUNDS = 1001 }; /* a multiple of the 11 owners */

/* Returns the CPU time in microseconds for ROUNDS cycles of release, grant and wait. */
static uint64_t measure(struct kw_meta_state *meta, unsigned waiters) {
    char owner[32];
    uint64_t start_us = kw_clock_thread_us();
    for (unsigned i = 0; i < ROUNDS; i++) {
        snprintf(owner, sizeof(owner), "owner %u", i % (waiters + 1));
        assert_int_equal(release(meta, owner, "l"), 1);
        wait_for(meta, owner, "l");
    }
    return kw_clock_thread_us() - start_us;
}

static void test_cost_is_independent_of_queue_length(void **state) {
    (void)state;
    struct kw_meta_state *few = kw_meta_state_new(), *many = kw_meta_state_new();
    fill_queue(few, 10);
    fill_queue(many, 10000);
    uint64_t short_us = UINT64_MAX, long_us = UINT64_MAX;
    for (int i = 0; i < 3; i++) { /* best of three, to reduce noise */
        uint64_t us = measure(few, 10);
        if (us < short_us) short_us = us;
    }
    for (int i = 0; i < 3; i++) {
        struct kw_meta_state *fresh = reload(many);
        uint64_t us = measure(fresh, 10000);
        if (us < long_us) long_us = us;
        kw_meta_state_free(fresh);
    }
    print_message("a grant: %.1f us with 10 waiters, %.1f us with 10000\n", (double)short_us / ROUNDS,
                  (double)long_us / ROUNDS);
    assert_true(long_us < short_us * 10);
    kw_meta_state_free(few);
    kw_meta_state_free(many);
}

static void test_memory_per_lock_is_bounded(void **state) {
    (void)state;
    enum { LOCKS = 100000 };
    struct kw_meta_state *meta = kw_meta_state_new();
    size_t before = kw_meta_state_bytes(meta);
    char name[32], owner[40];
    for (unsigned i = 0; i < LOCKS; i++) {
        snprintf(name, sizeof(name), "order:%014u", i);
        snprintf(owner, sizeof(owner), "%08x-0000-4000-8000-%012x", i, i);
        acquire(meta, owner, name);
    }
    size_t each = (kw_meta_state_bytes(meta) - before) / LOCKS;
    print_message("a lock: %zu bytes, with a name of 20 and an owner of 36\n", each);
    assert_in_range(each, 100, 250);
    kw_meta_state_free(meta);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_lock_is_exclusive),
        cmocka_unit_test(test_lock_is_reentrant),
        cmocka_unit_test(test_waiters_are_granted_in_order),
        cmocka_unit_test(test_readers_share_lock),
        cmocka_unit_test(test_counting_lock_enforces_limit),
        cmocka_unit_test(test_multi_lock_is_atomic),
        cmocka_unit_test(test_cancel_leaves_all_queues),
        cmocka_unit_test(test_renewal_overrides_stale_expiry),
        cmocka_unit_test(test_session_locks_share_one_lease),
        cmocka_unit_test(test_acquire_is_idempotent),
        cmocka_unit_test(test_withdrawn_request_runs_again),
        cmocka_unit_test(test_later_request_confirms_entire_grant),
        cmocka_unit_test(test_withdraw_undoes_one_reentrant_acquire),
        cmocka_unit_test(test_retry_is_safe_after_result_eviction),
        cmocka_unit_test(test_claim_lasts_until_last_session_closes),
        cmocka_unit_test(test_full_queue_rejects_waiter),
        cmocka_unit_test(test_rejects_invalid_requests),
        cmocka_unit_test(test_rejects_direct_writes_to_lock_tables),
        cmocka_unit_test(test_tokens_increase_across_restore),
        cmocka_unit_test(test_random_requests_keep_invariants),
        cmocka_unit_test(test_cost_is_independent_of_queue_length),
        cmocka_unit_test(test_memory_per_lock_is_bounded),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
