/* Connects transactions to their worker. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Returns the worker's scheduler, and creates it on first use. */
struct kw_txn_scheduler *kw_txn_setup_scheduler(struct kw_worker *worker);

/* Frees the worker's scheduler, which must have no runs and no blocked clients. Its timer must be closed. */
void kw_txn_setup_free_scheduler(struct kw_worker *worker);

/*
 * Writes a transaction name that is unique across proxies. `durability` is that of the transaction's key families and
 * user. The name carries its number of replicas to any proxy that recovers the transaction. A recovery always waits for
 * the in-sync set.
 */
void kw_txn_setup_name(struct kw_worker *worker, struct kw_durability durability, char name[KW_TXN_NAME_SIZE]);

/* Returns the options of a new transaction that needs this durability, and that of the 'durable' setting. */
struct kw_txn_options kw_txn_setup_options(struct kw_worker *worker, struct kw_durability durability);
