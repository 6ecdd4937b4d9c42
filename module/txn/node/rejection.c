/* The numbers are neither saved nor replicated. */
#include "module/txn/node/rejection.h"

#include "module/lib/assert.h"
#include "module/lib/key.h"

static uint64_t last_on_node, last_in_slot[KW_SLOT_COUNT];

/*
 * Suppose that two connections take turns with pipelines for one slot. If each rejection concerned both, it would
 * outdate the other one's number, and they would reject each other's followers forever. Two entries of this table can
 * collide, which only causes a needless rejection.
 */
static uint64_t *last_on_connection(int slot, uint64_t connection) {
    enum { ENTRIES = 16384, ODD_MULTIPLIER = 10125 };
    static uint64_t last[ENTRIES];
    return &last[(connection * ODD_MULTIPLIER + (uint64_t)slot) % ENTRIES];
}

void kw_rejection_count_in(const int *slots, size_t count, uint64_t connection) {
    last_on_node++;
    for (size_t i = 0; i < count; i++) {
        KW_MODULE_ASSERT(slots[i] >= KW_NO_SLOT && slots[i] < KW_SLOT_COUNT);
        if (slots[i] == KW_NO_SLOT) continue;
        uint64_t *last = connection ? last_on_connection(slots[i], connection) : &last_in_slot[slots[i]];
        *last = last_on_node;
    }
}

void kw_rejection_count(int slot) {
    kw_rejection_count_in(&slot, 1, 0);
}

bool kw_rejection_is_unread(int slot, uint64_t seen, uint64_t connection) {
    return last_in_slot[slot] > seen || (connection && *last_on_connection(slot, connection) > seen);
}

uint64_t kw_rejection_last(int slot) {
    return slot == KW_NO_SLOT ? last_on_node : last_in_slot[slot];
}
