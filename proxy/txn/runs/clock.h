/* The time as a worker's transactions see it. Worker thread only. */
#pragma once

#include "cluster/txn/txn.h"

struct kw_worker;

struct kw_txn_time kw_txn_clock_now(struct kw_worker *worker);

/* Returns the time since `since_us`, which can come from another worker whose clock is ahead. */
uint64_t kw_txn_clock_elapsed_us(struct kw_worker *worker, uint64_t since_us);
