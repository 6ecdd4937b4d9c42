/*
 * Takes back the writes of one step, so that a script that cannot finish in it can start over or be rejected. The log
 * lives in the step's memory. Replicas get the writes together with their inverses, so no recovery needs it.
 *
 * Call kw_undo_prepare() before each of the client's calls, and end with kw_undo_commit() or kw_undo_roll_back().
 * Results are in the step's `scratch`. Main thread only.
 */
#pragma once

#include "module/txn/undo/undo_log.h"

/* Starts an empty log. */
static inline void kw_undo_start(struct kw_undo *undo, struct kw_step *s) {
    *undo = (struct kw_undo){.step = s, .is_active = true, .messages.arena = &s->arena};
}

/*
 * Saves what the call can change. Returns false if that is impossible, and the call must then not run under this log.
 * `argv` is empty if the call consists of several commands, which may change its keys in any way.
 */
bool kw_undo_prepare(struct kw_undo *undo, struct kw_text_list argv, struct kw_text_list keys, bool writes);

/* Returns true if the call that was prepared last must run through kw_undo_run(). */
static inline bool kw_undo_runs_call(const struct kw_undo *undo) {
    return undo->run != NULL;
}

/* Runs or postpones that call, with these flags of kw_step_server.call, and returns its reply. */
struct kw_text kw_undo_run(struct kw_undo *undo, unsigned flags);

/* Keeps the writes, and runs the postponed ones. If one of those fails, so does the step. */
void kw_undo_commit(struct kw_undo *undo);

/* Restores the keys, also in a step that has failed. If that is impossible, the step's error says so. */
void kw_undo_roll_back(struct kw_undo *undo);
