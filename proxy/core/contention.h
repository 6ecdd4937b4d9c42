/*
 * How often requests have recently had to wait for a key of each slot. A transaction runs on the shard of its most
 * contended key, which it then does not have to lock. All workers share the counts. Thread-safe.
 */
#pragma once

#include "base/base.h"

/* Counts one conflict. `now_s` is a monotonic time in seconds. Concurrent calls may count as one. */
void kw_contention_add(unsigned slot, uint32_t now_s);

/* Returns the slot's count, which is halved every second. */
unsigned kw_contention_of(unsigned slot, uint32_t now_s);
