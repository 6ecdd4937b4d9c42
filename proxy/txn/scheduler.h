/*
 * Runs a worker's cross-slot transactions. It sends the steps that their coordinators (cluster/txn/txn.h) request, and
 * waits for replication where a step requires it. Call these functions on the worker's thread unless noted.
 *
 * A command enters through cross_slot.c, waits for its client's earlier requests (pipeline.c), and becomes a run
 * (jobs/). The run waits for its turn (queue/), and scheduler.c then drives it until it has finished. Each directory
 * uses only those above it in this list:
 *
 *   runs/       jobs, runs and the lists that they are on
 *   load/       measurements and limits: the load on the nodes, commit times, reply sizes and contended keys
 *   steps/      the protocol's I/O: sends steps, waits for replicas, and holds steps during a planned failover
 *   scripts/    how a script runs: its home shard, copies of its keys, and merging
 *   placement/  reports the keys and slots that belong together
 *   queue/      turns on contended keys, and the merging of the batches that wait for them
 *   jobs/       starts a job alone or in a batch, and completes its request
 *   blocking/   blocking pops and XREAD across slots
 */
#pragma once

#include "cluster/txn/txn.h"

struct kw_server;
struct kw_worker;

/* Handles this iteration's replies and sends the next steps. Call before flushing links, if worker->txn is set. */
void kw_txn_scheduler_process(struct kw_worker *worker);
bool kw_txn_scheduler_has_work(const struct kw_worker *worker);

/* Call about ten times per second. */
void kw_txn_scheduler_tick(struct kw_worker *worker);

/*
 * Implements SCRIPT KILL for cross-slot scripts on all workers that have run for at least a second. Returns
 * KW_TXN_SCRIPT_KILLABLE if one of them will be stopped. Thread-safe.
 */
enum kw_txn_script_state kw_txn_scheduler_kill_scripts(struct kw_server *server);

/* Leaves all transactions to recovery and closes the backend connections. Call when shutdown times out. */
void kw_txn_scheduler_abandon(struct kw_worker *worker);

/* Closes the timer when the worker stops. Call kw_txn_scheduler_deinit() after its loop has exited. */
void kw_txn_scheduler_stop(struct kw_worker *worker);
void kw_txn_scheduler_deinit(struct kw_worker *worker);

/* Returns true while a transaction runs, even one that has replied. The worker must not exit until then. */
bool kw_txn_scheduler_is_busy(const struct kw_worker *worker);
