/* Holds the steps of transactions during a planned failover. Worker thread only. */
#pragma once

struct kw_txn_scheduler;
struct kw_txn_transfer;
struct kw_worker;

/* Routes the held steps again. Call it after each change of the topology, and on every tick. */
void kw_txn_handover_update(struct kw_worker *worker);

/* Returns true during a planned failover of any shard. */
bool kw_txn_handover_is_active(const struct kw_txn_scheduler *scheduler);

/* Returns true, and keeps the unsent step, if it must wait for that failover. */
bool kw_txn_handover_hold(struct kw_txn_transfer *transfer);

/* Removes and returns the oldest held step, or returns NULL. */
struct kw_txn_transfer *kw_txn_handover_take(struct kw_txn_scheduler *scheduler);
