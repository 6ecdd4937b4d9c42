/*
 * A slot with locks, as the module reports it to the proxies: in the reply to KW.SLOTS, and in that to the step
 * `sample`. One integer carries both fields. Only these two functions may depend on that
 * form. Thread-safe.
 */
#pragma once

#include "cluster/slot.h"

struct kw_locked_slot {
    uint16_t slot;
    bool is_parked; /* a parked transaction holds a lock there */
};

/* Returns the slot, plus KW_SLOT_COUNT if it is parked. */
static inline long long kw_locked_slot_encode(struct kw_locked_slot locked) {
    return locked.is_parked ? KW_SLOT_COUNT + locked.slot : locked.slot;
}

/* Returns a valid slot for any input. */
static inline struct kw_locked_slot kw_locked_slot_decode(long long number) {
    unsigned bits = (unsigned)number;
    return (struct kw_locked_slot){.slot = (uint16_t)(bits % KW_SLOT_COUNT), .is_parked = bits >= KW_SLOT_COUNT};
}
