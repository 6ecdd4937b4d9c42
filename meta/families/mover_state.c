/* The family mover's state machine: the transitions, the invariant, and everything that is derived from the state. */
#include "base/sm.h"
#include "meta/families/mover_internal.h"

static_assert((int)KW_MOVER_STATE_COUNT <= (int)KW_SM_MAX_STATES, "each state needs a bit");

enum {
    PAUSES_KEYS = 1 << 0, /* clients wait for the keys that move */
    SENDS_KEYS = 1 << 1,
    /*
     * Suppose that a primary freezes its keys, the leader records the new families, and the primary fails before its
     * replica has the frozen state. The promoted replica would accept a write to an original, which is then deleted.
     * From the freeze on, the mover therefore waits for the in-sync replicas after each round.
     */
    NEEDS_REPLICAS = 1 << 2,
};

static const struct {
    enum kw_mover_stage stage; /* in the Raft log */
    const char *phase;         /* on the nodes */
    unsigned traits;
} states[KW_MOVER_STATE_COUNT] = {
    [KW_MOVER_IDLE] = {KW_STAGE_NONE, "settled", 0},
    [KW_MOVER_ADOPTING] = {KW_STAGE_NONE, NULL, 0},
    [KW_MOVER_CONNECTING] = {KW_STAGE_NONE, NULL, 0},

    [KW_MOVER_RECORDING_PREPARE] = {KW_STAGE_PREPARE, NULL, 0},
    [KW_MOVER_SCANNING] = {KW_STAGE_PREPARE, "scanning", 0},
    [KW_MOVER_HIDING] = {KW_STAGE_PREPARE, "copying", 0},
    [KW_MOVER_FORCED_DRAINING] = {KW_STAGE_PREPARE, "draining", PAUSES_KEYS},
    [KW_MOVER_FORCED_FROZEN] = {KW_STAGE_PREPARE, "frozen", PAUSES_KEYS | NEEDS_REPLICAS},

    [KW_MOVER_RECORDING_COPY] = {KW_STAGE_COPY, NULL, 0},
    [KW_MOVER_COPYING] = {KW_STAGE_COPY, "copying", SENDS_KEYS},
    [KW_MOVER_DRAINING] = {KW_STAGE_COPY, "draining", SENDS_KEYS | PAUSES_KEYS},
    [KW_MOVER_FROZEN] = {KW_STAGE_COPY, "frozen", SENDS_KEYS | PAUSES_KEYS | NEEDS_REPLICAS},

    [KW_MOVER_RECORDING_MOVE] = {KW_STAGE_MOVE, NULL, PAUSES_KEYS},
    [KW_MOVER_FORCED_COPYING] = {KW_STAGE_MOVE, "frozen", SENDS_KEYS | PAUSES_KEYS | NEEDS_REPLICAS},

    [KW_MOVER_RECORDING_CLEAN] = {KW_STAGE_CLEAN, NULL, 0},
    [KW_MOVER_CLEANING] = {KW_STAGE_CLEAN, "cleaning", NEEDS_REPLICAS},

    [KW_MOVER_RECORDING_DISCARD] = {KW_STAGE_DISCARD, NULL, 0},
    [KW_MOVER_DISCARDING] = {KW_STAGE_DISCARD, "discarding", NEEDS_REPLICAS},

    [KW_MOVER_RECORDING_MOVED] = {KW_STAGE_NONE, NULL, 0},
    [KW_MOVER_RECORDING_UNMOVED] = {KW_STAGE_NONE, NULL, 0},
    [KW_MOVER_SETTLING] = {KW_STAGE_NONE, "settled", 0},
};

/* Checks the mover on entry to a state. These conditions must hold whatever the nodes have replied. */
static void check_invariant(const void *object) {
    const struct kw_family_mover *mover = object;
    enum kw_mover_state state = mover->state;

    if (state == KW_MOVER_IDLE || state == KW_MOVER_ADOPTING) {
        KW_ASSERT(!mover->request);
        KW_ASSERT(!mover->from && !mover->to);
    } else {
        KW_ASSERT(mover->from && mover->to);
        /* No node gets a phase before the record of its stage is committed. */
        KW_ASSERT(!mover->is_recording);
    }

    /* The originals are deleted only after a success, and the copies only after a failure. */
    if (kw_family_mover_state_must_complete(state)) KW_ASSERT(!mover->outcome.error);
    if (states[state].stage == KW_STAGE_DISCARD) KW_ASSERT(mover->outcome.error);

    /* A new leader, which has no request, never continues a change that it can abandon. */
    if (kw_family_mover_state_is_revocable(state) && kw_family_mover_state_runs_rounds(state))
        KW_ASSERT(mover->request);

    if (mover->paused_ms) KW_ASSERT(states[state].traits & PAUSES_KEYS);
}

#define TO(name) KW_SM_BIT(KW_MOVER_##name)
/* A new leader starts in the stage that it finds recorded. */
#define TO_RESUMED                                                                                                     \
    (TO(RECORDING_PREPARE) | TO(RECORDING_COPY) | TO(RECORDING_MOVE) | TO(RECORDING_CLEAN) | TO(RECORDING_DISCARD))

/* Each row lists the normal successor first, then the ways to try again, and last the way to abandon the change. */
static const struct kw_sm mover_sm = {
    .next[KW_MOVER_IDLE] = TO(CONNECTING) | TO(RECORDING_UNMOVED) | TO(ADOPTING) | TO_RESUMED,
    .next[KW_MOVER_CONNECTING] = TO(RECORDING_PREPARE),

    .next[KW_MOVER_RECORDING_PREPARE] = TO(SCANNING) | TO(RECORDING_UNMOVED),
    .next[KW_MOVER_SCANNING] = TO(HIDING) | TO(RECORDING_PREPARE) | TO(RECORDING_UNMOVED),
    .next[KW_MOVER_HIDING] = TO(RECORDING_COPY) | TO(FORCED_DRAINING) | TO(HIDING) | TO(RECORDING_UNMOVED),
    .next[KW_MOVER_FORCED_DRAINING] = TO(FORCED_FROZEN) | TO(HIDING) | TO(RECORDING_UNMOVED),
    .next[KW_MOVER_FORCED_FROZEN] = TO(RECORDING_MOVE) | TO(FORCED_DRAINING) | TO(HIDING) | TO(RECORDING_UNMOVED),

    .next[KW_MOVER_RECORDING_COPY] = TO(COPYING) | TO(RECORDING_DISCARD),
    .next[KW_MOVER_COPYING] = TO(DRAINING) | TO(COPYING) | TO(RECORDING_COPY) | TO(RECORDING_DISCARD),
    .next[KW_MOVER_DRAINING] = TO(FROZEN) | TO(COPYING) | TO(RECORDING_DISCARD),
    .next[KW_MOVER_FROZEN] = TO(RECORDING_CLEAN) | TO(DRAINING) | TO(COPYING) | TO(RECORDING_DISCARD),

    /* These stages cannot be abandoned. They start over until they succeed. */
    .next[KW_MOVER_RECORDING_MOVE] = TO(FORCED_COPYING) | TO(RECORDING_MOVE),
    .next[KW_MOVER_FORCED_COPYING] = TO(RECORDING_CLEAN) | TO(RECORDING_MOVE),
    .next[KW_MOVER_RECORDING_CLEAN] = TO(CLEANING) | TO(RECORDING_CLEAN),
    .next[KW_MOVER_CLEANING] = TO(RECORDING_MOVED) | TO(RECORDING_CLEAN),
    .next[KW_MOVER_RECORDING_DISCARD] = TO(DISCARDING) | TO(RECORDING_DISCARD),
    .next[KW_MOVER_DISCARDING] = TO(RECORDING_UNMOVED) | TO(RECORDING_DISCARD),

    .next[KW_MOVER_RECORDING_MOVED] = TO(SETTLING),
    .next[KW_MOVER_RECORDING_UNMOVED] = TO(SETTLING),

    .from_any = TO(IDLE), /* at the end, after a failed write to the Raft log, and when the leader steps down */
    .invariant = check_invariant,
};

void kw_family_mover_state_enter(struct kw_family_mover *mover, enum kw_mover_state state) {
    KW_SM_MOVE(&mover_sm, mover, state, state);
}

enum kw_mover_stage kw_family_mover_state_stage(enum kw_mover_state state) {
    return states[state].stage;
}

enum kw_mover_state kw_family_mover_state_first_of(enum kw_mover_stage stage) {
    static const enum kw_mover_state first[] = {
        [KW_STAGE_PREPARE] = KW_MOVER_RECORDING_PREPARE, [KW_STAGE_COPY] = KW_MOVER_RECORDING_COPY,
        [KW_STAGE_MOVE] = KW_MOVER_RECORDING_MOVE,       [KW_STAGE_CLEAN] = KW_MOVER_RECORDING_CLEAN,
        [KW_STAGE_DISCARD] = KW_MOVER_RECORDING_DISCARD,
    };
    KW_ASSERT(stage != KW_STAGE_NONE);
    return first[stage];
}

const char *kw_family_mover_state_phase(enum kw_mover_state state) {
    return states[state].phase;
}

bool kw_family_mover_state_is_changing(enum kw_mover_state state) {
    return state == KW_MOVER_CONNECTING || states[state].stage != KW_STAGE_NONE;
}

bool kw_family_mover_state_runs_rounds(enum kw_mover_state state) {
    return states[state].stage != KW_STAGE_NONE && states[state].phase;
}

bool kw_family_mover_state_sends_keys(enum kw_mover_state state) {
    return states[state].traits & SENDS_KEYS;
}

bool kw_family_mover_state_needs_replicas(enum kw_mover_state state) {
    return states[state].traits & NEEDS_REPLICAS;
}

bool kw_family_mover_state_is_revocable(enum kw_mover_state state) {
    if (state == KW_MOVER_CONNECTING) return true;
    return states[state].stage == KW_STAGE_PREPARE || states[state].stage == KW_STAGE_COPY;
}

bool kw_family_mover_state_must_complete(enum kw_mover_state state) {
    if (state == KW_MOVER_RECORDING_MOVED) return true;
    return states[state].stage == KW_STAGE_MOVE || states[state].stage == KW_STAGE_CLEAN;
}

bool kw_family_mover_state_is_deleting(enum kw_mover_state state) {
    return states[state].stage == KW_STAGE_CLEAN || states[state].stage == KW_STAGE_DISCARD;
}
