/*
 * Runs a worker's cross-slot transactions. It sends the steps that their coordinators (cluster/txn/coordinator.h) ask
 * for, and waits for a replica where a step needs that. Transactions of one worker that share a key start in arrival
 * order instead of competing for its lock. Worker's thread.
 */
#ifndef KW_PROXY_TXN_ENGINE_H
#define KW_PROXY_TXN_ENGINE_H

#include <stdbool.h>
#include <stdint.h>

#include "cluster/txn/coordinator.h"

struct kw_request;
struct kw_script_profiles;
struct kw_server;
struct kw_watch_set;
struct kw_worker;

struct kw_txn_job {
    struct kw_txn_program program;
    struct kw_request *client;    /* with KW_REQF_ASYNC; it may lose its pipeline, and the transaction still finishes */
    struct kw_watch_set *watches; /* own; the client's; NULL: it watches nothing */
    bool takes_token, expects_reads; /* see struct kw_txn_options */
    bool copies_any_size;            /* ignores cross-slot-max-bytes */
    struct kw_arg resumed_id; /* of a transaction that a forwarded script has committed; data is NULL otherwise */
    /* If set, gets the reply once instead of the client, and may modify it. */
    void (*on_reply)(void *ctx, struct kw_str *reply);
    void *ctx;
};

/* Starts the transaction at the end of this loop iteration. The program and the watches are moved out of `job`. */
void kw_txn_engine_start(struct kw_worker *worker, struct kw_txn_job *job);

/* Returns true if this proxy may take locks now. */
bool kw_txn_engine_can_lock(struct kw_worker *worker);

/*
 * Writes a name that no other transaction of any proxy has. `replicas` is the durability that the transaction's key
 * families require, or 0. The name carries the durability to any proxy that recovers the transaction.
 */
void kw_txn_engine_new_name(struct kw_worker *worker, unsigned replicas, char name[KW_TXN_NAME_SIZE]);

/* Returns the worker's cache, which it keeps until it stops. */
struct kw_script_profiles *kw_txn_engine_profiles(struct kw_worker *worker);

/* Handles this iteration's replies and sends the next steps. Call it before links are flushed, if worker->txn is set.
 */
void kw_txn_engine_turn(struct kw_worker *worker);
bool kw_txn_engine_has_work(const struct kw_worker *worker);

/* Call about ten times per second. */
void kw_txn_engine_tick(struct kw_worker *worker);

/*
 * SCRIPT KILL for the scripts of all workers that have been switching between shards for a second. Returns
 * KW_TXN_SCRIPT_KILLABLE if one of them is going to be stopped. Any thread.
 */
enum kw_txn_script_state kw_txn_engine_kill_scripts(struct kw_server *server);

/* For a shutdown that has timed out: leaves all transactions to a recovery, and closes the backend connections. */
void kw_txn_engine_abandon(struct kw_worker *worker);

/* Closes the timer when the worker stops. Call the second function after its loop has ended. */
void kw_txn_engine_stop(struct kw_worker *worker);
void kw_txn_engine_deinit(struct kw_worker *worker);

/* Returns true while a transaction runs, even one that has replied. The worker must not exit until then. */
bool kw_txn_engine_is_busy(const struct kw_worker *worker);

#endif
