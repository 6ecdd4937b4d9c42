/* Each entry has the second of its last update, so the counts decay without a sweep. */
#include "proxy/core/contention.h"

#include <stdatomic.h>

#include "cluster/slot.h"

enum { COUNT_BITS = 32 };

static _Atomic uint64_t entries[KW_SLOT_COUNT]; /* the second in the upper half, and the count in the lower one */

unsigned kw_contention_of(unsigned slot, uint32_t now_s) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    uint64_t entry = atomic_load_explicit(&entries[slot], memory_order_relaxed);
    uint32_t updated_s = (uint32_t)(entry >> COUNT_BITS);
    uint32_t age_s = now_s > updated_s ? now_s - updated_s : 0; /* another worker's clock can be ahead */
    return age_s < COUNT_BITS ? (uint32_t)entry >> age_s : 0;
}

void kw_contention_add(unsigned slot, enum kw_contention_weight weight, uint32_t now_s) {
    uint64_t entry = (uint64_t)now_s << COUNT_BITS | (kw_contention_of(slot, now_s) + weight);
    atomic_store_explicit(&entries[slot], entry, memory_order_relaxed);
}
