/*
 * Slots move between two small shards under a fake clock, while messages are lost and the leader and the primaries die
 * at any moment. Two things must hold: at every moment each key is served by somebody, or its clients are held; and at
 * the end each key is at one shard, and no slot is open.
 *
 *   test_move_plan SEED    tells what happens in that world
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
#include "cluster/migration/plan.h"

enum {
    SLOTS = 6,
    WINDOW = 3,
    KEYS = 18,
    BATCH = 4,
    SEEDS = 20000,
    TIME_MS = 60000,
    FAILOVER_MS = 120,
    HOME = 0,
    AWAY = 1
};
enum spare { NONE, SENT, FAILED };

#define ID_A "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"

/* What a primary knows, and its replica a little later. */
struct memory {
    bool has[KEYS];
    enum spare spare[KEYS];
    int spare_run;                 /* of the target that got them */
    bool owns[SLOTS], open[SLOTS]; /* open: importing, or migrating */
};

struct shard {
    struct memory now, copy;
    int run; /* changes with the process */
    uint64_t dead_ms;
};

static struct world {
    uint64_t random, now_ms;
    struct shard shards[2];
    struct kw_move_op op;
    struct kw_move_progress progress;
    struct kw_slot_set fit;
    enum kw_move_action late; /* sent by somebody who has died; takes effect in the quiet time */
    bool deletes;             /* clients delete keys, and no primary dies: what is gone stays so */
    bool deleted[KEYS];
    int faults, failing; /* failing: the shard whose primary is being replaced; -1: none */
    bool told;
    const char *wrong;
} world;

static unsigned pick(unsigned below) {
    world.random ^= world.random << 13;
    world.random ^= world.random >> 7;
    world.random ^= world.random << 17;
    return (unsigned)(world.random % below);
}

static void trace(const char *what, int which) {
    if (world.told) printf("%6llu %s %d\n", (unsigned long long)world.now_ms, what, which);
}

static bool in_window(int key) {
    return kw_slot_set_has(&world.op.window, (unsigned)key % SLOTS);
}

static struct memory *at(int shard) {
    return &world.shards[shard].now;
}

/* ---- what the nodes do */

static void begin(void) {
    struct memory *home = at(HOME), *away = at(AWAY);
    bool lost = home->spare_run != world.shards[AWAY].run;
    for (int key = 0; key < KEYS; key++) {
        if (home->spare[key] == FAILED && in_window(key)) away->has[key] = false;
        if (home->spare[key] == SENT && in_window(key) && lost) away->has[key] = true;
    }
}

static void open_window(int shard, bool open) {
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (kw_slot_set_has(&world.op.window, slot) && (!open || at(shard)->owns[slot] == (shard == HOME))) {
            at(shard)->open[slot] = open;
        }
    }
}

/* `whole` false: the target falls silent in the middle. */
static int send_keys(bool whole) {
    struct memory *home = at(HOME), *away = at(AWAY);
    int sent = 0;
    memset(home->spare, 0, sizeof(home->spare));
    home->spare_run = world.shards[AWAY].run;
    for (int key = 0; key < KEYS && sent < BATCH; key++) {
        if (!in_window(key) || !home->has[key]) continue;
        sent++;
        if (whole || pick(2)) away->has[key] = true;
        home->spare[key] = whole ? SENT : FAILED;
        home->has[key] = !whole;
    }
    return sent;
}

static bool clear(void) {
    for (int key = 0; key < KEYS; key++) {
        if (in_window(key) && at(HOME)->has[key]) return false;
    }
    memset(at(HOME)->spare, 0, sizeof(at(HOME)->spare));
    return true;
}

static void own(int shard, bool owns) {
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (!kw_slot_set_has(&world.op.window, slot)) continue;
        at(shard)->owns[slot] = owns;
        at(shard)->open[slot] = false;
    }
}

static void copy(int shard) {
    world.shards[shard].copy = world.shards[shard].now;
}

/* Returns what the leader notes when it hears of it. */
static struct kw_move_progress perform(enum kw_move_action action) {
    struct kw_move_progress after = world.progress;
    switch (action) {
    case KW_MOVE_MEASURE:
        world.fit = (struct kw_slot_set){0};
        for (unsigned slot = 0, n = 0; slot < SLOTS && n < WINDOW; slot++) {
            if (!kw_slot_set_has(&world.op.legs[0].slots, slot)) continue;
            kw_slot_set_add(&world.fit, slot);
            n++;
        }
        after.measured = true;
        break;
    case KW_MOVE_BEGIN: after.begun = true; break;
    case KW_MOVE_ACCEPT:
        begin();
        open_window(AWAY, true);
        after.opened = after.unconfirmed = true;
        break;
    case KW_MOVE_MARK:
        open_window(HOME, true);
        after.marked = true;
        break;
    case KW_MOVE_SEND: {
        int sent = send_keys(true);
        after.empty = sent == 0;
        after.unconfirmed = sent > 0;
        break;
    }
    case KW_MOVE_CONFIRM:
        copy(HOME);
        copy(AWAY);
        after.unconfirmed = false;
        break;
    case KW_MOVE_CLEAR:
        after.cleared = clear();
        after.empty = after.cleared;
        break;
    case KW_MOVE_TAKE:
        own(AWAY, true);
        after.claimed = true;
        break;
    case KW_MOVE_TELL:
        own(HOME, false);
        after.told = true;
        break;
    case KW_MOVE_SETTLE:
        copy(HOME);
        copy(AWAY);
        after.settled = true;
        break;
    default: break;
    }
    return after;
}

/* ---- the judge */

/* Whether a client that asks for the key now could be told that there is none. */
static bool served_as_missing(int key) {
    unsigned slot = (unsigned)key % SLOTS;
    const struct memory *home = at(HOME), *away = at(AWAY);
    if (home->owns[slot] && !away->owns[slot]) {
        if (world.shards[HOME].dead_ms || home->has[key]) return false;
        return !home->open[slot] || (!world.shards[AWAY].dead_ms && away->open[slot] && !away->has[key]);
    }
    return away->owns[slot] && !world.shards[AWAY].dead_ms && !away->has[key];
}

static void judge(void) {
    for (int key = 0; key < KEYS && !world.wrong; key++) {
        if (!world.deleted[key] && served_as_missing(key)) world.wrong = "a key is missing";
        if (world.wrong) trace("missing: key", key);
    }
}

static void judge_end(void) {
    for (int key = 0; key < KEYS && !world.wrong; key++) {
        if (at(HOME)->has[key] + at(AWAY)->has[key] != !world.deleted[key])
            world.wrong = "a key is not at one shard alone";
    }
    for (int slot = 0; slot < SLOTS && !world.wrong; slot++) {
        if (at(HOME)->open[slot] || at(AWAY)->open[slot]) world.wrong = "a slot is left open";
        if (at(HOME)->owns[slot] || !at(AWAY)->owns[slot]) world.wrong = "a slot has not moved";
    }
}

/* ---- deaths */

static void doubt(void) {
    world.progress = (struct kw_move_progress){.quiet_ms = world.now_ms + KW_MOVE_EXPIRE_MS};
}

static void kill_primary(int shard) {
    trace("dies: shard", shard);
    if (pick(2)) copy(shard); /* its replica had all */
    world.shards[shard].dead_ms = world.now_ms;
    world.failing = shard;
    doubt();
}

static bool has_claimed(void) {
    return at(AWAY)->owns[kw_slot_set_next(&world.op.window, 0)];
}

/* raft/leader/handover.h: a source's replica that has not heard of the new owner is not promoted. */
static bool may_promote(int shard) {
    if (world.now_ms - world.shards[shard].dead_ms < FAILOVER_MS) return false;
    return shard == AWAY || world.op.step != KW_MOVE_CLAIM || has_claimed();
}

static void promote(int shard) {
    struct shard *one = &world.shards[shard];
    trace("is replaced: shard", shard);
    one->now = one->copy;
    one->run++;
    one->dead_ms = 0;
    world.failing = -1;
    memset(one->now.open, 0, sizeof(one->now.open)); /* Redis forgets it */
    if (shard == HOME && world.op.step == KW_MOVE_OPEN) open_window(HOME, true);
    if (shard == HOME && world.op.step == KW_MOVE_CLAIM && has_claimed()) own(HOME, false); /* it has heard */
    copy(shard);
    doubt();
}

static void kill_leader(enum kw_move_action doing) {
    trace("the leader dies in step", (int)doing);
    if (pick(2)) world.late = doing;
    doubt();
}

/* ---- the world */

static void commit(enum kw_move_action action, const char *why) {
    world.progress = (struct kw_move_progress){0};
    if (action == KW_MOVE_FINISH) {
        kw_move_op_end(&world.op, why);
    } else if (world.op.step == KW_MOVE_READY) {
        world.op.window = world.fit;
        kw_move_op_transition(&world.op, KW_MOVE_OPEN);
    } else if (world.op.step == KW_MOVE_OPEN) {
        kw_move_op_transition(&world.op, KW_MOVE_CLAIM);
    } else {
        kw_move_op_done(&world.op, 0);
    }
    unsigned remaining = world.op.leg_count ? kw_slot_set_count(&world.op.legs[0].slots) : 0;
    if (world.op.moved + world.op.left + remaining != SLOTS) world.wrong = "the slot counts do not add up";
    trace("step", (int)world.op.step);
}

static void fail_somewhere(enum kw_move_action doing) {
    world.faults--;
    switch (pick(world.deletes ? 3 : 5)) {
    case 0: kill_leader(doing); break;
    case 3: kill_primary(HOME); break;
    case 4: kill_primary(AWAY); break;
    case 1: /* the answer is lost */
        if (doing < KW_MOVE_RECORD) (void)perform(doing);
        doubt();
        break;
    default:
        if (doing == KW_MOVE_SEND) (void)send_keys(false);
        doubt();
        break;
    }
}

static void act(const struct kw_move_next *next) {
    if (next->action == KW_MOVE_WAIT) {
        if (world.late && world.failing < 0 && pick(3) == 0) {
            if (world.late < KW_MOVE_RECORD) (void)perform(world.late);
            world.late = KW_MOVE_WAIT;
        }
        return;
    }
    trace("action", (int)next->action);
    if (world.faults > 0 && world.failing < 0 && pick(12) == 0) {
        fail_somewhere(next->action);
    } else if (next->action == KW_MOVE_RECORD || next->action == KW_MOVE_FINISH) {
        commit(next->action, next->why);
    } else {
        world.progress = perform(next->action);
    }
}

/* By a client, wherever it is served. */
static void delete_one(void) {
    int key = (int)pick(KEYS);
    struct memory *home = at(HOME);
    bool there = home->owns[key % SLOTS] && home->has[key];
    if (!there && !at(AWAY)->owns[key % SLOTS] && !(home->open[key % SLOTS] && at(AWAY)->open[key % SLOTS])) return;
    at(there ? HOME : AWAY)->has[key] = false;
    world.deleted[key] = true;
}

static void step(void) {
    struct kw_move_next next;
    world.now_ms += 1 + pick(3);
    if (world.failing >= 0 && may_promote(world.failing)) promote(world.failing);
    if (world.now_ms >= world.progress.quiet_ms) world.late = KW_MOVE_WAIT; /* it has expired */
    struct kw_move_world seen = {
        .now_ms = world.now_ms,
        .op = &world.op,
        .nodes_known = true,
        .source_up = !world.shards[HOME].dead_ms,
        .target_up = !world.shards[AWAY].dead_ms,
        .failover = world.failing >= 0,
        .of_target = world.failing == AWAY,
        .progress = world.progress,
    };
    kw_move_plan(&next, &seen);
    act(&next);
    if (world.deletes && pick(8) == 0) delete_one();
    judge();
}

static const char *live(uint64_t seed, bool told) {
    world = (struct world){.random = (seed + 1) * UINT64_C(0x9e3779b97f4a7c15), .now_ms = 1000, .failing = -1};
    world.told = told;
    world.faults = (int)pick(4);
    world.deletes = pick(3) == 0;
    for (int key = 0; key < KEYS; key++) at(HOME)->has[key] = true;
    for (int slot = 0; slot < SLOTS; slot++) at(HOME)->owns[slot] = true;
    copy(HOME);
    struct kw_move_leg *leg = kw_move_op_add(&world.op, ID_A, ID_B);
    for (unsigned slot = 0; slot < SLOTS; slot++) kw_slot_set_add(&leg->slots, slot);
    while (world.op.step != KW_MOVE_ENDED && !world.wrong && world.now_ms < TIME_MS) step();
    if (world.op.step != KW_MOVE_ENDED && !world.wrong) world.wrong = "it does not end";
    if (!world.wrong) judge_end();
    kw_move_op_deinit(&world.op);
    return world.wrong;
}

static void no_world_goes_wrong(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        const char *wrong = live(seed, false);
        if (!wrong) continue;
        live(seed, true);
        fail_msg("seed %llu: %s", (unsigned long long)seed, wrong);
    }
}

/* The plan alone: where it may end, and what comes first. */
static void an_open_window_is_finished_first(void **state) {
    (void)state;
    struct kw_move_op op = {.cancelled = true};
    struct kw_move_world seen = {.op = &op, .nodes_known = true, .source_up = true, .target_up = true};
    struct kw_move_next next;
    kw_move_op_add(&op, ID_A, ID_B);
    kw_move_plan(&next, &seen);
    assert_int_equal(next.action, KW_MOVE_FINISH);
    op.step = KW_MOVE_OPEN;
    kw_move_plan(&next, &seen);
    assert_int_equal(next.action, KW_MOVE_BEGIN);
    seen.failover = true;
    kw_move_plan(&next, &seen);
    assert_int_equal(next.action, KW_MOVE_WAIT);
    op.step = KW_MOVE_CLAIM; /* the source's failover waits for this */
    kw_move_plan(&next, &seen);
    assert_int_equal(next.action, KW_MOVE_TAKE);
    seen.of_target = true;
    kw_move_plan(&next, &seen);
    assert_int_equal(next.action, KW_MOVE_WAIT);
    kw_move_op_deinit(&op);
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(no_world_goes_wrong),
        cmocka_unit_test(an_open_window_is_finished_first),
    };
    if (argc > 1) {
        const char *wrong = live(strtoull(argv[1], NULL, 10), true);
        printf("%s\n", wrong ? wrong : "all is well");
        return wrong != NULL;
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
