/* Numbers the rejected commands, so that a proxy can keep a pipeline in order. See docs/internals/requests.md. */
#pragma once

#include <stddef.h>
#include <stdint.h>

/*
 * Counts one rejection, which concerns these slots. Any of them may be KW_NO_SLOT. `connection` is the ID in the
 * command's tag. If it is 0, the rejection concerns all connections.
 */
void kw_rejection_count_in(const int *slots, size_t count, uint64_t connection);
void kw_rejection_count(int slot);
/* Returns the number of the last rejection in the slot, or on the node for KW_NO_SLOT. It is 0 if there was none. */
uint64_t kw_rejection_last(int slot);
/*
 * Returns true if the slot may have had a rejection after number `seen` that concerns this connection, which may be 0.
 */
bool kw_rejection_is_unread(int slot, uint64_t seen, uint64_t connection);
