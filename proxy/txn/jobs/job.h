/* Starts the transaction of one client, and completes its request. Call these functions on the client's worker. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Starts the transaction at the end of this loop iteration. Everything that `job` owns is moved out of it. */
void kw_txn_job_start(struct kw_worker *worker, struct kw_txn_job *job);

/* Completes a client's request with the reply of its transaction, and updates the statistics. */
void kw_txn_job_finish(struct kw_worker *worker, const struct kw_txn_job *job, const struct kw_txn_program *program,
                       const struct kw_txn_summary *summary, const struct kw_txn_timing *timing, struct kw_str *reply);
