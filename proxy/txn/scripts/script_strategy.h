/* How a cross-slot script runs. Call these functions on the thread of `worker`, or else on that of the batch. */
#pragma once

#include "proxy/txn/runs/work.h"

struct kw_worker;

/*
 * Sets the home key and the options of a job that consists of one script, and runs alone. Returns true if it is
 * expected not to lock the keys on its home shard.
 */
bool kw_script_strategy_choose(struct kw_worker *worker, struct kw_txn_job *job, struct kw_txn_options *options);

/* Updates the worker's profiles of the program's scripts, if it has any. */
void kw_script_strategy_learn(struct kw_worker *worker, const struct kw_txn_program *program,
                              const struct kw_txn_summary *summary);

/* Returns true, and sets its home key, if the job is a script that should share a batch with other scripts. */
bool kw_script_strategy_try_merge(struct kw_worker *worker, struct kw_txn_job *job);

/* Returns the index of the home key for a batch of scripts without a contended key. */
size_t kw_script_strategy_batch_home(const struct kw_txn_batch *batch);

/* Sets the runtime of a batch's program. Returns a reference that keeps it alive, which the caller must release. */
struct kw_script *kw_script_strategy_embed(struct kw_worker *worker, struct kw_txn_program *program);

/* Removes what concerns other scripts from a member's copy of its batch's summary. The member must have its reply. */
void kw_script_strategy_narrow_summary(const struct kw_txn *batch, struct kw_queued_txn *member);
