/*
 * Deterministic simulation of a slot migration between two small shards, with lost messages and crashes of the leader
 * and the primaries. Clients delete keys, and wait for the replica as `durable` does. At all times, each key must be
 * served as its last acknowledged write left it, or its clients must wait. At the end, each key must be on
 * exactly one shard and no slot may be open. Half of the windows copy their small keys before they open. Clients also
 * overwrite keys, and keys expire even while they are locked, so some copies are outdated.
 *
 *   test_migration_plan SEED          traces one run
 *   test_migration_plan FIRST-LAST    lists the seeds that fail
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/safety_times.h"
#include "cluster/migration/plan.h"

enum {
    SLOTS = 6,
    WINDOW = 3,
    KEYS = 18,
    BATCH = 4,
    SEEDS = 20000,
    TIME_MS = 60000,
    FAILOVER_MS = 120,
    SOURCE = 0,
    TARGET = 1
};
enum spare { NONE, SENT, UNSENT };

#define ID_A "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"

/* The state of a primary, or its replica's lagging copy. */
struct node_state {
    bool has[KEYS], locked[KEYS];
    enum spare spare[KEYS];
    int value[KEYS], spare_value[KEYS];
    int hidden[KEYS]; /* the value of the target's copy, or 0 */
    bool has_batch;
    bool owns[SLOTS], open[SLOTS]; /* open: importing or migrating */
};

struct shard {
    struct node_state now, copy;
    uint64_t dead_ms;
};

static struct world {
    uint64_t random, now_ms;
    struct shard shards[2];
    struct kw_migration_op op;
    struct kw_migration_progress progress;
    struct kw_slot_set fit;
    enum kw_migration_action late; /* sent by a dead leader; takes effect during the quiet period */
    bool late_renames;             /* its `has_small_copies` */
    struct node_state begun;       /* the source as BEGIN saw it */
    bool batch[KEYS];              /* as LOCK returned it */
    bool replicates_marks;         /* as Valkey does */
    bool deleted[KEYS];
    int value[KEYS];
    bool is_staged;
    /* In the modules' memory, which a promoted replica lacks. */
    bool is_current[KEYS], can_commit; /* on the source */
    bool has_ack;                      /* on the target */
    bool installed[KEYS];              /* as INSTALL returned it */
    int faults, failing;               /* failing: the shard being failed over, or -1 */
    bool verbose;
    const char *failure;
} world;

static unsigned pick(unsigned below) {
    world.random ^= world.random << 13;
    world.random ^= world.random >> 7;
    world.random ^= world.random << 17;
    return (unsigned)(world.random % below);
}

static void trace(const char *what, int which) {
    if (world.verbose) printf("%6llu %s %d\n", (unsigned long long)world.now_ms, what, which);
}

static bool in_window(int key) {
    return kw_slot_set_has(&world.op.window, (unsigned)key % SLOTS);
}

static struct node_state *primary_of(int shard) {
    return &world.shards[shard].now;
}

/* ---- Node behavior */

static void recover_spares(void) {
    for (int key = 0; key < KEYS; key++) {
        if (world.begun.spare[key] != NONE) primary_of(TARGET)->has[key] = world.begun.spare[key] == SENT;
        if (world.begun.spare[key] == SENT) primary_of(TARGET)->value[key] = world.begun.spare_value[key];
    }
}

static void open_window(int shard, bool open) {
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (kw_slot_set_has(&world.op.window, slot) && (!open || primary_of(shard)->owns[slot] == (shard == SOURCE))) {
            primary_of(shard)->open[slot] = open;
        }
    }
}

/* Returns the number of keys. */
static int lock_keys(void) {
    struct node_state *source = primary_of(SOURCE);
    int count = 0;
    for (int key = 0; key < KEYS; key++) {
        world.batch[key] = count < BATCH && in_window(key) && source->has[key];
        if (world.progress.has_small_copies) world.batch[key] &= world.is_current[key];
        if (!world.batch[key]) continue;
        count++;
        source->has_batch = source->locked[key] = true;
        source->spare[key] = UNSENT;
    }
    return count;
}

/* If `complete` is false, the target becomes unresponsive partway through. */
static void send_keys(bool complete) {
    struct node_state *source = primary_of(SOURCE);
    for (int key = 0; key < KEYS; key++) {
        if (!world.batch[key] || !source->has[key]) continue;
        if (complete || pick(2)) primary_of(TARGET)->has[key] = true;
        primary_of(TARGET)->value[key] = source->spare_value[key] = source->value[key];
        if (complete) source->spare[key] = SENT;
        source->has[key] = !complete;
    }
}

/* Returns true if every key has a copy. A target that has lost the session makes the source start over. */
static bool copy_small_keys(void) {
    int count = 0;
    if (!world.has_ack) memset(world.is_current, 0, sizeof(world.is_current));
    world.has_ack = true;
    for (int key = 0; key < KEYS && count < BATCH; key++) {
        if (!in_window(key) || !primary_of(SOURCE)->has[key] || world.is_current[key]) continue;
        primary_of(TARGET)->hidden[key] = primary_of(SOURCE)->value[key];
        world.is_current[key] = true;
        count++;
    }
    return count < BATCH;
}

static void install_copies(void) {
    struct node_state *target = primary_of(TARGET);
    for (int key = 0; key < KEYS; key++) {
        world.installed[key] = world.batch[key] && world.has_ack && target->hidden[key];
        if (!world.installed[key]) continue;
        target->has[key] = true;
        target->value[key] = target->hidden[key];
        target->hidden[key] = 0;
    }
}

/* If `complete` is false, the target does not learn which keys have stayed. */
static void commit_copies(bool complete) {
    for (int key = 0; key < KEYS && world.can_commit; key++) {
        if (!world.batch[key]) continue;
        if (world.installed[key] && world.is_current[key]) {
            primary_of(SOURCE)->has[key] = false;
            primary_of(SOURCE)->spare[key] = NONE;
        } else if (complete) {
            primary_of(TARGET)->has[key] = false;
        }
        world.is_current[key] = false;
    }
    world.can_commit = false;
}

static void send_batch(bool complete) {
    (world.progress.has_small_copies ? commit_copies : send_keys)(complete);
}

static bool is_source_empty(void) {
    for (int key = 0; key < KEYS; key++) {
        if (in_window(key) && primary_of(SOURCE)->has[key]) return false;
    }
    return true;
}

static void set_owner(int shard, bool owns) {
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (!kw_slot_set_has(&world.op.window, slot)) continue;
        primary_of(shard)->owns[slot] = owns;
        primary_of(shard)->open[slot] = false;
    }
}

static void copy(int shard) {
    world.shards[shard].copy = world.shards[shard].now;
}

/* Performs the action. Returns the progress that the leader records on its reply. */
static struct kw_migration_progress perform(enum kw_migration_action action) {
    struct kw_migration_progress after = world.progress;
    struct node_state *source = primary_of(SOURCE);
    if (action >= KW_MIGRATION_BEGIN && action <= KW_MIGRATION_CONFIRM) kw_migration_plan_advance(&after, action);
    switch (action) {
    case KW_MIGRATION_MEASURE:
        world.fit = (struct kw_slot_set){0};
        for (unsigned slot = 0, n = 0; slot < SLOTS && n < WINDOW; slot++) {
            if (!kw_slot_set_has(&world.op.transfers[0].slots, slot)) continue;
            kw_slot_set_add(&world.fit, slot);
            n++;
        }
        after.measured = true;
        break;
    case KW_MIGRATION_STAGE:
        after.staged = true;
        after.copy = KW_COPY_RUNNING;
        break;
    case KW_MIGRATION_COPY:
        kw_migration_plan_advance_copy(&after, action, copy_small_keys() ? KW_COPY_READY : KW_COPY_RUNNING);
        break;
    case KW_MIGRATION_UNSTAGE: after.unstaged = true; break;
    case KW_MIGRATION_BEGIN:
        after.has_small_copies = world.is_staged;
        world.can_commit = false;
        world.begun = *source;
        if (source->has_batch) after.batch = KW_BATCH_SENT;
        break;
    case KW_MIGRATION_MARK: open_window(SOURCE, true); break;
    case KW_MIGRATION_ACCEPT:
        recover_spares();
        open_window(TARGET, true);
        break;
    case KW_MIGRATION_LOCK:
        world.can_commit = lock_keys() > 0;
        if (world.can_commit) break;
        after.batch = KW_BATCH_NONE;
        after.empty = !after.has_small_copies;
        after.has_small_copies = false;
        break;
    case KW_MIGRATION_INSTALL: install_copies(); break;
    case KW_MIGRATION_SEND: send_batch(true); break;
    case KW_MIGRATION_FORGET: memset(source->spare, 0, sizeof(source->spare)); break;
    case KW_MIGRATION_UNLOCK:
        memset(source->locked, 0, sizeof(source->locked));
        source->has_batch = false;
        break;
    case KW_MIGRATION_CONFIRM:
        copy(SOURCE);
        if (kw_migration_plan_confirms_target(&world.progress)) copy(TARGET);
        break;
    case KW_MIGRATION_CLEAR:
        after.cleared = is_source_empty();
        after.empty = after.cleared;
        break;
    case KW_MIGRATION_TAKE:
        set_owner(TARGET, true);
        after.claimed = true;
        break;
    case KW_MIGRATION_NOTIFY:
        set_owner(SOURCE, false);
        after.notified = true;
        break;
    case KW_MIGRATION_SETTLE:
        copy(SOURCE);
        copy(TARGET);
        after.settled = true;
        break;
    default: break;
    }
    return after;
}

/* ---- Invariant checks */

/* Returns the shard that would serve the key now, or -1 if a client would have to wait. */
static int server_of(int key) {
    unsigned slot = (unsigned)key % SLOTS;
    const struct node_state *source = primary_of(SOURCE), *target = primary_of(TARGET);
    bool has_moved = target->owns[slot];
    if (!has_moved) {
        if (!source->owns[slot] || world.shards[SOURCE].dead_ms || source->locked[key]) return -1;
        if (source->has[key] || !source->open[slot]) return SOURCE;
    }
    return !world.shards[TARGET].dead_ms && (has_moved || target->open[slot]) ? TARGET : -1;
}

static void check_invariants(void) {
    for (int key = 0; key < KEYS && !world.failure; key++) {
        int shard = server_of(key);
        if (shard < 0) continue;
        if (primary_of(shard)->has[key] && primary_of(shard)->value[key] != world.value[key])
            world.failure = "a key has an old value";
        if (primary_of(shard)->has[key] != world.deleted[key]) continue;
        world.failure = world.deleted[key] ? "a deleted key has returned" : "a key is missing";
        trace("wrong: key", key);
    }
}

static void check_final_state(void) {
    for (int key = 0; key < KEYS && !world.failure; key++) {
        if (primary_of(SOURCE)->has[key] + primary_of(TARGET)->has[key] != !world.deleted[key])
            world.failure = "a key is not on exactly one shard";
        if (primary_of(SOURCE)->locked[key]) world.failure = "a key is left locked";
    }
    for (int slot = 0; slot < SLOTS && !world.failure; slot++) {
        if (primary_of(SOURCE)->open[slot] || primary_of(TARGET)->open[slot]) world.failure = "a slot is left open";
        if (primary_of(SOURCE)->owns[slot] || !primary_of(TARGET)->owns[slot]) world.failure = "a slot has not moved";
    }
}

/* ---- Crashes */

static void reset_progress(void) {
    world.progress = (struct kw_migration_progress){.quiet_ms = world.now_ms + KW_MIGRATION_EXPIRE_MS};
}

static void kill_primary(int shard) {
    trace("dies: shard", shard);
    if (pick(2)) copy(shard); /* the replica was fully caught up */
    world.shards[shard].dead_ms = world.now_ms;
    world.failing = shard;
    reset_progress();
}

static bool has_claimed(void) {
    return primary_of(TARGET)->owns[kw_slot_set_next(&world.op.window, 0)];
}

/* See meta/failover/handover.h: the source's replica is not promoted until it knows of the new owner. */
static bool may_promote(int shard) {
    if (world.now_ms - world.shards[shard].dead_ms < FAILOVER_MS) return false;
    return shard == TARGET || world.op.step != KW_MIGRATION_CLAIM || has_claimed();
}

static void promote(int shard) {
    struct shard *one = &world.shards[shard];
    trace("is replaced: shard", shard);
    one->now = one->copy;
    one->dead_ms = 0;
    if (shard == TARGET) world.has_ack = false;
    if (shard == SOURCE) memset(world.is_current, 0, sizeof(world.is_current));
    world.failing = -1;
    if (!world.replicates_marks) memset(one->now.open, 0, sizeof(one->now.open));
    if (!world.replicates_marks && shard == SOURCE && world.op.step == KW_MIGRATION_OPEN) open_window(SOURCE, true);
    /* it knows the new owner */
    if (shard == SOURCE && world.op.step == KW_MIGRATION_CLAIM && has_claimed()) set_owner(SOURCE, false);
    copy(shard);
    reset_progress();
}

static void kill_leader(enum kw_migration_action current) {
    trace("the leader dies in step", (int)current);
    if (pick(2)) world.late = current;
    world.late_renames = world.progress.has_small_copies;
    reset_progress();
}

/* ---- Simulation */

static void commit(enum kw_migration_action action, const char *why) {
    world.progress = (struct kw_migration_progress){0};
    if (action == KW_MIGRATION_FINISH) {
        kw_migration_op_finish(&world.op, why);
    } else if (world.op.step == KW_MIGRATION_READY) {
        world.op.window = world.fit;
        world.is_staged = pick(2);
        kw_migration_op_transition(&world.op, world.is_staged ? KW_MIGRATION_STAGING : KW_MIGRATION_OPEN);
    } else if (world.op.step == KW_MIGRATION_STAGING) {
        kw_migration_op_transition(&world.op, KW_MIGRATION_OPEN);
    } else if (world.op.step == KW_MIGRATION_OPEN) {
        kw_migration_op_transition(&world.op, KW_MIGRATION_CLAIM);
    } else {
        kw_migration_op_finish_window(&world.op);
    }
    unsigned remaining = world.op.transfer_count ? kw_slot_set_count(&world.op.transfers[0].slots) : 0;
    if (world.op.moved + world.op.skipped + remaining != SLOTS) world.failure = "the slot counts do not add up";
    trace("step", (int)world.op.step);
}

static void inject_fault(enum kw_migration_action current) {
    world.faults--;
    switch (pick(5)) {
    case 0: kill_leader(current); break;
    case 3: kill_primary(SOURCE); break;
    case 4: kill_primary(TARGET); break;
    case 1: /* the reply is lost */
        if (current < KW_MIGRATION_RECORD) (void)perform(current);
        reset_progress();
        break;
    default:
        if (current == KW_MIGRATION_SEND) send_batch(false);
        reset_progress();
        break;
    }
}

static void act(const struct kw_migration_next *next) {
    if (next->action == KW_MIGRATION_WAIT) {
        if (world.late && world.failing < 0 && pick(3) == 0) {
            world.progress.has_small_copies = world.late_renames;
            if (world.late < KW_MIGRATION_RECORD) (void)perform(world.late);
            world.progress.has_small_copies = false;
            world.late = KW_MIGRATION_WAIT;
        }
        return;
    }
    trace("action", (int)next->action);
    if (world.faults > 0 && world.failing < 0 && pick(12) == 0) {
        inject_fault(next->action);
    } else if (next->action == KW_MIGRATION_RECORD || next->action == KW_MIGRATION_FINISH) {
        commit(next->action, next->why);
    } else {
        world.progress = perform(next->action);
    }
}

/* Deletes or overwrites a random key on whichever shard serves it. A lock does not keep a key from expiring. */
static void change_one(bool deletes) {
    int key = (int)pick(KEYS);
    int shard = server_of(key);
    if (deletes && !world.shards[SOURCE].dead_ms && primary_of(SOURCE)->has[key]) shard = SOURCE;
    if (shard < 0 || world.deleted[key]) return;
    primary_of(shard)->has[key] = !deletes;
    primary_of(shard)->value[key] = ++world.value[key];
    copy(shard);
    world.deleted[key] = deletes;
    if (shard == SOURCE) world.is_current[key] = false;
}

static void step(void) {
    struct kw_migration_next next;
    world.now_ms += 1 + pick(3);
    if (world.failing >= 0 && may_promote(world.failing)) promote(world.failing);
    if (world.now_ms >= world.progress.quiet_ms) world.late = KW_MIGRATION_WAIT; /* it has expired */
    struct kw_migration_input seen = {
        .now_ms = world.now_ms,
        .op = &world.op,
        .nodes_known = true,
        .source_up = !world.shards[SOURCE].dead_ms,
        .target_up = !world.shards[TARGET].dead_ms,
        .failover = world.failing >= 0,
        .target_failover = world.failing == TARGET,
        .progress = world.progress,
    };
    kw_migration_plan(&next, &seen);
    act(&next);
    if (pick(15) == 0) change_one(pick(2));
    if (pick(30) == 0) primary_of(TARGET)->hidden[pick(KEYS)] = 0; /* it expires, or is evicted */
    check_invariants();
}

static const char *run_seed(uint64_t seed, bool verbose) {
    world = (struct world){.random = (seed + 1) * UINT64_C(0x9e3779b97f4a7c15), .now_ms = 1000, .failing = -1};
    world.verbose = verbose;
    world.faults = (int)pick(8);
    world.replicates_marks = pick(2);
    for (int key = 0; key < KEYS; key++) {
        primary_of(SOURCE)->has[key] = true;
        primary_of(SOURCE)->value[key] = world.value[key] = 1;
    }
    for (int slot = 0; slot < SLOTS; slot++) primary_of(SOURCE)->owns[slot] = true;
    copy(SOURCE);
    struct kw_migration_transfer *leg = kw_migration_op_add(&world.op, ID_A, ID_B);
    for (unsigned slot = 0; slot < SLOTS; slot++) kw_slot_set_add(&leg->slots, slot);
    while (world.op.step != KW_MIGRATION_ENDED && !world.failure && world.now_ms < TIME_MS) step();
    if (world.op.step != KW_MIGRATION_ENDED && !world.failure) world.failure = "the migration does not finish";
    if (!world.failure) check_final_state();
    kw_migration_op_deinit(&world.op);
    return world.failure;
}

static void test_invariants_hold_under_random_faults(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        const char *failure = run_seed(seed, false);
        if (!failure) continue;
        run_seed(seed, true);
        fail_msg("seed %llu: %s", (unsigned long long)seed, failure);
    }
}

/* Tests the planner alone: when a canceled migration may stop, and which action takes priority. */
static void test_cancel_finishes_open_window(void **state) {
    (void)state;
    struct kw_migration_op op = {.cancelled = true};
    struct kw_migration_input seen = {.op = &op, .nodes_known = true, .source_up = true, .target_up = true};
    struct kw_migration_next next;
    kw_migration_op_add(&op, ID_A, ID_B);
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_FINISH);
    op.step = KW_MIGRATION_OPEN;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_BEGIN);
    seen.failover = true;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_WAIT);
    op.step = KW_MIGRATION_CLAIM; /* the source's failover waits for this */
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_TAKE);
    seen.target_failover = true;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_WAIT);
    kw_migration_op_deinit(&op);
}

static void test_pause_outlasts_the_last_window(void **state KW_UNUSED) {
    struct kw_migration_op op = {.paused = true};
    struct kw_migration_input seen = {.op = &op};
    struct kw_migration_next next;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_WAIT);
    op.cancelled = true;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_FINISH);
    assert_null(next.why);
}

static void test_hold_opens_no_window_but_finishes_an_open_one(void **state KW_UNUSED) {
    struct kw_migration_op op = {0};
    struct kw_migration_input seen = {
        .op = &op, .nodes_known = true, .source_up = true, .target_up = true, .hold = "held"};
    struct kw_migration_next next;
    kw_slot_set_add(&kw_migration_op_add(&op, ID_A, ID_B)->slots, 0);
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_WAIT);
    assert_string_equal(next.why, "held");
    op.auto_reason = 1;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_FINISH);
    op.step = KW_MIGRATION_OPEN;
    kw_migration_plan(&next, &seen);
    assert_int_equal(next.action, KW_MIGRATION_BEGIN);
    kw_migration_op_deinit(&op);
}

static enum kw_migration_action next_action(const struct kw_migration_input *seen) {
    struct kw_migration_next next;
    kw_migration_plan(&next, seen);
    return next.action;
}

static void test_no_key_moves_without_the_module_or_in_an_atomic_window(void **state KW_UNUSED) {
    static const enum kw_migration_action expected[] = {
        [KW_MIGRATION_READY] = KW_MIGRATION_FINISH, [KW_MIGRATION_STAGING] = KW_MIGRATION_DISCARD,
        [KW_MIGRATION_OPEN] = KW_MIGRATION_WAIT,    [KW_MIGRATION_CLAIM] = KW_MIGRATION_TAKE,
        [KW_MIGRATION_ATOMIC] = KW_MIGRATION_WAIT,
    };
    struct kw_migration_op op = {0};
    struct kw_migration_input seen = {
        .op = &op, .nodes_known = true, .source_up = true, .target_up = true, .lacks_module = true};
    kw_slot_set_add(&kw_migration_op_add(&op, ID_A, ID_B)->slots, 0);
    for (op.step = KW_MIGRATION_READY; op.step < KW_MIGRATION_ENDED; op.step++)
        assert_int_equal(next_action(&seen), expected[op.step]);

    op.step = KW_MIGRATION_ATOMIC;
    op.cancelled = true;
    seen.lacks_module = false;
    assert_int_equal(next_action(&seen), KW_MIGRATION_WAIT);
    kw_migration_op_deinit(&op);
}

static void test_a_window_stays_open_while_a_former_primary_could_claim_it(void **state KW_UNUSED) {
    struct kw_migration_op op = {.step = KW_MIGRATION_OPEN};
    struct kw_migration_input seen = {
        .op = &op, .nodes_known = true, .source_up = true, .target_up = true, .risks_claim = true};
    kw_slot_set_add(&kw_migration_op_add(&op, ID_A, ID_B)->slots, 0);
    seen.progress = (struct kw_migration_progress){.begun = true, .marked = true, .opened = true};
    assert_int_equal(next_action(&seen), KW_MIGRATION_LOCK);
    seen.progress.empty = seen.progress.cleared = true;
    assert_int_equal(next_action(&seen), KW_MIGRATION_WAIT);

    op.step = KW_MIGRATION_CLAIM;
    assert_int_equal(next_action(&seen), KW_MIGRATION_TAKE); /* this erases the marks that delay the ban */
    seen.progress.claimed = seen.progress.notified = seen.progress.settled = true;
    assert_int_equal(next_action(&seen), KW_MIGRATION_WAIT);
    seen.risks_claim = false;
    assert_int_equal(next_action(&seen), KW_MIGRATION_RECORD);
    kw_migration_op_deinit(&op);
}

static void test_large_keys_leave_only_after_the_replicas_have_the_last_part(void **state KW_UNUSED) {
    struct kw_migration_op op = {.step = KW_MIGRATION_OPEN};
    struct kw_migration_input seen = {.op = &op, .nodes_known = true, .source_up = true, .target_up = true};
    seen.progress = (struct kw_migration_progress){.begun = true, .marked = true, .opened = true};
    kw_slot_set_add(&kw_migration_op_add(&op, ID_A, ID_B)->slots, 0);
    kw_migration_plan_advance_copy(&seen.progress, KW_MIGRATION_LOCK, KW_COPY_RUNNING);
    /* SEND has found another change in the second round. */
    for (int round = 0; round < 2; round++) {
        assert_int_equal(next_action(&seen), round ? KW_MIGRATION_SEND : KW_MIGRATION_COPY);
        kw_migration_plan_advance_copy(&seen.progress, next_action(&seen), KW_COPY_READY);
        assert_int_equal(next_action(&seen), KW_MIGRATION_CONFIRM);
        assert_true(kw_migration_plan_confirms_target(&seen.progress));
        kw_migration_plan_advance(&seen.progress, KW_MIGRATION_CONFIRM);
    }
    kw_migration_plan_advance_copy(&seen.progress, KW_MIGRATION_SEND, KW_COPY_NONE);
    assert_int_equal(next_action(&seen), KW_MIGRATION_CONFIRM);
    kw_migration_plan_advance(&seen.progress, KW_MIGRATION_CONFIRM);
    assert_int_equal(next_action(&seen), KW_MIGRATION_FORGET);
    kw_migration_op_deinit(&op);
}

static int run_seeds(const char *range) {
    char *end;
    uint64_t first = strtoull(range, &end, 10), last = *end == '-' ? strtoull(end + 1, NULL, 10) : first;
    unsigned failures = 0;
    for (uint64_t seed = first; seed <= last; seed++) {
        const char *failure = run_seed(seed, first == last);
        if (failure) printf("seed %llu: %s\n", (unsigned long long)seed, failure);
        failures += failure != NULL;
    }
    printf("%u of %llu seeds failed\n", failures, (unsigned long long)last - first + 1);
    return failures > 0;
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_invariants_hold_under_random_faults),
        cmocka_unit_test(test_cancel_finishes_open_window),
        cmocka_unit_test(test_large_keys_leave_only_after_the_replicas_have_the_last_part),
        cmocka_unit_test(test_pause_outlasts_the_last_window),
        cmocka_unit_test(test_no_key_moves_without_the_module_or_in_an_atomic_window),
        cmocka_unit_test(test_hold_opens_no_window_but_finishes_an_open_one),
        cmocka_unit_test(test_a_window_stays_open_while_a_former_primary_could_claim_it),
    };
    if (argc > 1) return run_seeds(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
