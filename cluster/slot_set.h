/* A set of hash slots, with the text form "0-99,120,300-341". No I/O. The module uses only the inline functions. */
#pragma once

#include <string.h>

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

/* Adds a range, without the numbers in it that are not slots. */
static inline void kw_slot_set_add_range(struct kw_slot_set *set, long long first, long long last) {
    for (long long slot = first < 0 ? 0 : first; slot <= last && slot < KW_SLOT_COUNT; slot++)
        kw_slot_set_add(set, (unsigned)slot);
}

static inline bool kw_slot_set_is_empty(const struct kw_slot_set *set) {
    static const struct kw_slot_set empty;
    return memcmp(set, &empty, sizeof(empty)) == 0;
}

/* Adds the members of `other` to `set`. */
static inline void kw_slot_set_add_all(struct kw_slot_set *set, const struct kw_slot_set *other) {
    for (size_t i = 0; i < KW_ARRAY_LEN(set->bits); i++) set->bits[i] |= other->bits[i];
}

/* Removes the members of `other` from `set`. */
static inline void kw_slot_set_subtract(struct kw_slot_set *set, const struct kw_slot_set *other) {
    for (size_t i = 0; i < KW_ARRAY_LEN(set->bits); i++) set->bits[i] &= ~other->bits[i];
}

/* Keeps only the members of `set` that `other` has too. */
static inline void kw_slot_set_intersect(struct kw_slot_set *set, const struct kw_slot_set *other) {
    for (size_t i = 0; i < KW_ARRAY_LEN(set->bits); i++) set->bits[i] &= other->bits[i];
}

unsigned kw_slot_set_count(const struct kw_slot_set *set);
/* Returns the lowest member at or above `slot`, or KW_SLOT_COUNT if there is none. */
unsigned kw_slot_set_next(const struct kw_slot_set *set, unsigned slot);

void kw_slot_set_print(struct kw_str *out, const struct kw_slot_set *set);
/* Parses up to `end` or a space. Returns the first unparsed byte, or NULL on a syntax error. */
const char *kw_slot_set_parse(struct kw_slot_set *set, const char *at, const char *end);
