/*
 * A state machine: a table of the allowed transitions, and an invariant that every transition must leave true. The
 * state is an ordinary enum or integer field of the object. The machine is a static constant, so without an invariant a
 * transition costs one table lookup. A violation is a programming error, and aborts.
 *
 *   static const struct kw_sm door_sm = {
 *       .next = {[CLOSED] = KW_SM_BIT(OPEN) | KW_SM_BIT(LOCKED), [OPEN] = KW_SM_BIT(CLOSED)},
 *       .invariant = check_door,
 *   };
 *
 *   KW_SM_MOVE(&door_sm, door, state, OPEN);
 */
#pragma once

#include "base/base.h"

enum { KW_SM_MAX_STATES = 32 };

#define KW_SM_BIT(state) (UINT32_C(1) << (state))

struct kw_sm {
    uint32_t next[KW_SM_MAX_STATES];       /* for each state, those that may follow it; itself only if listed */
    uint32_t from_any;                     /* the states that may follow every state, including themselves */
    void (*invariant)(const void *object); /* checks the object in its new state with KW_ASSERT; may be NULL */
};

/* Returns true if `to` may follow `from`. Both must be less than KW_SM_MAX_STATES. */
static inline bool kw_sm_allows(const struct kw_sm *sm, unsigned from, unsigned to) {
    return (sm->next[from] | sm->from_any) & KW_SM_BIT(to);
}

static inline void kw_sm_check(const struct kw_sm *sm, const void *object) {
    if (sm->invariant) sm->invariant(object);
}

/*
 * Asserts that the transition is allowed, sets `object->field` to `to`, and checks the invariant. Update the object's
 * other fields first. Evaluates its arguments more than once.
 */
#define KW_SM_MOVE(sm, object, field, to)                                                                              \
    (KW_ASSERT(kw_sm_allows(sm, (object)->field, to)), (object)->field = (to), kw_sm_check(sm, object))
