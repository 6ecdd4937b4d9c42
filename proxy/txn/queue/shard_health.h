/* Finds the shards that do not respond, so that their transactions do not delay the others. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Adds the run's unresponsive shards to the scheduler's, without waiting for the next tick. */
void kw_txn_shard_health_check(const struct kw_txn_run *run);

/* Updates scheduler->unresponsive_shards and scheduler->stalled_shards. */
void kw_txn_shard_health_tick(struct kw_txn_scheduler *scheduler);
