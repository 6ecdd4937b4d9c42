/* The numbers are neither saved nor replicated. */
#include "module/txn/rejection.h"

#include "module/lib/assert.h"
#include "module/lib/key.h"

static uint64_t last_on_node, last_in_slot[KW_SLOT_COUNT];

void kw_rejection_count_in(const int *slots, size_t count) {
    last_on_node++;
    for (size_t i = 0; i < count; i++) {
        KW_MODULE_ASSERT(slots[i] >= KW_NO_SLOT && slots[i] < KW_SLOT_COUNT);
        if (slots[i] != KW_NO_SLOT) last_in_slot[slots[i]] = last_on_node;
    }
}

void kw_rejection_count(int slot) {
    kw_rejection_count_in(&slot, 1);
}

uint64_t kw_rejection_last(int slot) {
    return slot == KW_NO_SLOT ? last_on_node : last_in_slot[slot];
}
