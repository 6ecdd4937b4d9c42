/*
 * How often requests have recently had to wait for a key of each slot. A transaction runs on the shard of its most
 * contended key, which it then does not have to lock. All workers share the counts. Thread-safe.
 */
#pragma once

#include "base/base.h"

/* The weights of conflicts. A slot is contended from KW_CONTENDED on. */
enum kw_contention_weight {
    KW_CONTENTION_REJECTED = 1, /* a lock has delayed an ordinary command */
    KW_CONTENTION_RETRIED = 2,  /* a lock in this slot or in another one has made a transaction start over */
    KW_CONTENDED = 8,           /* two transactions of one worker want the same key */
};

/* Counts one conflict. `now_s` is a monotonic time in seconds. Concurrent calls may count as one. */
void kw_contention_add(unsigned slot, enum kw_contention_weight weight, uint32_t now_s);

/* Returns the slot's count, which is halved every second. */
unsigned kw_contention_of(unsigned slot, uint32_t now_s);
