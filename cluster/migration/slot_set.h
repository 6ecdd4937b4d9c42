/* A set of hash slots, with the text form "0-99,120,300-341". No I/O. */
#pragma once

#include "base/str.h"
#include "cluster/slot.h"

struct kw_slot_set {
    uint64_t bits[KW_SLOT_COUNT / 64];
};

static inline bool kw_slot_set_has(const struct kw_slot_set *set, unsigned slot) {
    return (set->bits[slot / 64] >> (slot % 64)) & 1U;
}

static inline void kw_slot_set_add(struct kw_slot_set *set, unsigned slot) {
    set->bits[slot / 64] |= UINT64_C(1) << (slot % 64);
}

static inline void kw_slot_set_remove(struct kw_slot_set *set, unsigned slot) {
    set->bits[slot / 64] &= ~(UINT64_C(1) << (slot % 64));
}

unsigned kw_slot_set_count(const struct kw_slot_set *set);
/* Returns the lowest member at or above `slot`, or KW_SLOT_COUNT if there is none. */
unsigned kw_slot_set_next(const struct kw_slot_set *set, unsigned slot);
/* Removes the members of `other` from `set`. */
void kw_slot_set_subtract(struct kw_slot_set *set, const struct kw_slot_set *other);

void kw_slot_set_print(struct kw_str *out, const struct kw_slot_set *set);
/* Parses up to `end` or a space. Returns the first unparsed byte, or NULL on a syntax error. */
const char *kw_slot_set_parse(struct kw_slot_set *set, const char *at, const char *end);
