/* Drives a worker's queued batches from its event loop. Worker thread only. */
#pragma once

#include "proxy/core/worker.h"

bool kw_batch_scheduler_has_work(const struct kw_worker *worker);

/*
 * Call these before and after the passes. The first takes the nodes' replies, which can let a client's next requests
 * join a batch. The second starts batches, so that a prepare shares its write with the previous batch's apply.
 */
void kw_batch_scheduler_collect(struct kw_worker *worker);
void kw_batch_scheduler_start(struct kw_worker *worker);

/* Applies the timeouts, and looks for the batches of dead proxies. Call it about ten times per second. */
void kw_batch_scheduler_tick(struct kw_worker *worker);

/* Returns true if a batch still has to write on the primary that a planned failover is replacing. */
bool kw_batch_scheduler_needs_leaving_node(const struct kw_worker *worker);

/* Returns true if the worker must not exit yet. */
bool kw_batch_scheduler_is_busy(const struct kw_worker *worker);
/* Fails all members, and leaves their batches to a recovery. */
void kw_batch_scheduler_abandon(struct kw_worker *worker);
void kw_batch_scheduler_stop(struct kw_worker *worker);
void kw_batch_scheduler_deinit(struct kw_worker *worker);
