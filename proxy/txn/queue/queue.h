/* Makes a worker's transactions take turns on a key. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Creates and frees scheduler->queue. */
void kw_txn_queue_init(struct kw_txn_scheduler *scheduler);
void kw_txn_queue_deinit(struct kw_txn_scheduler *scheduler);

/* Counts contention for each of the program's keys that a run on this worker is using. */
void kw_txn_queue_note_overlaps(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program);

/* Wakes a new run once it can expect to get its locks. */
void kw_txn_queue_add(struct kw_txn_run *run);

/* Starts the queued runs that can start. */
void kw_txn_queue_admit(struct kw_txn_scheduler *scheduler);

/* Ends the run's wait or its turn, so that later runs can use its keys. Leaving twice is harmless. */
void kw_txn_queue_leave(struct kw_txn_run *run);

/* Lets later runs use only the keys that the run does not lock. */
void kw_txn_queue_leave_home(struct kw_txn_run *run);

/* Lets later batches use the home shard of a run that has started. The run keeps its turn on its own keys. */
void kw_txn_queue_end_home_turn(struct kw_txn_run *run);

/* Keeps stalled runs from holding up the queue, and lets overdue ones time out. */
void kw_txn_queue_tick(struct kw_txn_scheduler *scheduler);
