/* How long a batch waits for unrelated members. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Creates and frees scheduler->commit_delay. */
void kw_txn_commit_delay_init(struct kw_txn_scheduler *scheduler);
void kw_txn_commit_delay_deinit(struct kw_txn_scheduler *scheduler);

/* Records the duration of a run that has just succeeded. */
void kw_txn_commit_delay_record(const struct kw_txn_run *run);

/* Likewise for a step that has written to the slot's shard, and has been replicated. */
void kw_txn_commit_delay_record_step(const struct kw_txn_run *run, unsigned slot, uint64_t sent_us);

/* Returns true if the commits on the run's shards spend most of their time in queues. */
bool kw_txn_commit_delay_is_saturated(const struct kw_txn_run *run);

/* Returns how long a new run should wait for unrelated members. */
uint64_t kw_txn_commit_delay_us(const struct kw_txn_run *run);
