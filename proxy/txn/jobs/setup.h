/* Connects transactions to their worker. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Returns the worker's scheduler, and creates it on first use. */
struct kw_txn_scheduler *kw_txn_setup_scheduler(struct kw_worker *worker);

/* Frees the worker's scheduler, which must have no runs and no blocked clients. Its timer must be closed. */
void kw_txn_setup_free_scheduler(struct kw_worker *worker);

/*
 * Writes a transaction name that is unique across proxies. `replicas` is the durability that the transaction's key
 * families require, or 0. The name carries the durability to any proxy that recovers the transaction.
 */
void kw_txn_setup_name(struct kw_worker *worker, unsigned replicas, char name[KW_TXN_NAME_SIZE]);

/* Returns the options of a new transaction that needs `replicas` acknowledgments, or more if 'durable' says so. */
struct kw_txn_options kw_txn_setup_options(struct kw_worker *worker, unsigned replicas);
