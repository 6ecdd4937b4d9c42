/*
 * Samples the keys of cross-slot operations, and sends the samples to the metadata leader once per second. The leader
 * learns key families from them (cluster/family_learning/learner.h), and its reply has the results. Without a metadata
 * service, the proxy evaluates its own samples. All workers share one instance. Thread-safe.
 */
#pragma once

#include "proxy/session/handler.h"

struct kw_txn_advice;
struct kw_server;
struct kw_txn_program;
struct kw_txn_summary;

struct kw_txn_advice *kw_txn_advice_new(void);
void kw_txn_advice_free(struct kw_txn_advice *advice);

/* Samples a finished transaction's keys, including those that a script has not declared. */
void kw_txn_advice_sample(struct kw_worker *worker, const struct kw_txn_program *program,
                          const struct kw_txn_summary *summary, uint64_t elapsed_us);

/* Call this on every tick of every worker. */
void kw_txn_advice_tick(struct kw_worker *worker);

/* Appends the latest results in RESP3 for the status page, and requests new ones. */
void kw_txn_advice_print_latest(struct kw_txn_advice *advice, struct kw_str *out);

/* KEYWAY ADVICE [RESET] */
kw_command_handler kw_txn_advice_cmd;
