/*
 * Runs a worker's cross-slot transactions. It sends the steps that their coordinators (cluster/txn/txn.h)
 * request, and waits for replication where a step requires it. Transactions on one worker that need the same lock take
 * turns instead of competing for it (queue.c). Call these functions on the worker's thread unless noted.
 */
#pragma once

#include "cluster/txn/txn.h"

struct kw_request;
struct kw_server;
struct kw_watch_set;
struct kw_worker;

struct kw_txn_job {
    struct kw_txn_program program;
    struct kw_script *embedded;      /* a reference that keeps program.runtime alive, or NULL */
    struct kw_request *client;       /* gets `is_async`, so the transaction finishes even if the client disconnects */
    struct kw_watch_set *watches;    /* owned; the client's WATCH state, or NULL */
    bool takes_token, expects_reads; /* see struct kw_txn_options */
    unsigned token_levels;           /* likewise */
    bool is_node_wide;               /* one of its scripts may call FLUSHDB or a similar command */
    bool may_publish;                /* one of its commands or scripts may send a message */
    struct kw_arg resumed_id;        /* ID of a transaction that a forwarded script committed, or data == NULL */
    /* If set, receives the reply once instead of the client, and may modify it. */
    void (*on_reply)(void *ctx, struct kw_str *reply);
    void *ctx;
};

/* Starts the transaction at the end of this loop iteration. Everything that `job` owns is moved out of it. */
void kw_txn_scheduler_start(struct kw_worker *worker, struct kw_txn_job *job);

/*
 * Writes a transaction name that is unique across proxies. `replicas` is the durability that the transaction's key
 * families require, or 0. The name carries the durability to any proxy that recovers the transaction.
 */
void kw_txn_scheduler_new_name(struct kw_worker *worker, unsigned replicas, char name[KW_TXN_NAME_SIZE]);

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
