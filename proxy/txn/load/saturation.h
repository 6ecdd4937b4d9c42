/* Tells whether the nodes or the network set the pace of a home shard's commits. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Creates and frees scheduler->saturation. */
void kw_txn_saturation_init(struct kw_txn_scheduler *scheduler);
void kw_txn_saturation_deinit(struct kw_txn_scheduler *scheduler);

/* Records the duration of a run that has just succeeded. */
void kw_txn_saturation_record(const struct kw_txn_run *run);

/* Likewise for a step that has written to the slot's shard, and has been replicated. */
void kw_txn_saturation_record_step(const struct kw_txn_run *run, unsigned slot, uint64_t sent_us);

/* Returns true if the recent commits with the run's home shard have spent most of their time in queues. */
bool kw_txn_saturation_is_reached(const struct kw_txn_run *run);
