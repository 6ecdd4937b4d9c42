/* Numbers the rejected commands, so that a proxy can keep a pipeline in order. See docs/decisions/0001-order.md. */
#pragma once

#include <stddef.h>
#include <stdint.h>

/* Counts one rejection, which concerns these slots. Any of them may be KW_NO_SLOT. */
void kw_rejection_count_in(const int *slots, size_t count);
void kw_rejection_count(int slot);
/* Returns the number of the last rejection in the slot, or on the node for KW_NO_SLOT. It is 0 if there was none. */
uint64_t kw_rejection_last(int slot);
