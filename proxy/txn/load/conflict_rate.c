/* Estimates the chance that a key is locked from two counts, which are halved when they have become significant. */
#include "proxy/txn/load/conflict_rate.h"

enum { WINDOW_KEYS = 4000, WINDOW_CONFLICTS = 32, MAX_CONFLICT_PERCENT = 40 };

/* The parts of a split batch and the batches on disputed keys are expected to meet locks. */
static bool is_typical(const struct kw_txn_run *run) {
    return run->access == KW_TXN_LOCKS && !run->has_disputed_key && run->batch.max_count == SIZE_MAX;
}

static void decay(struct kw_txn_scheduler *scheduler) {
    if (scheduler->recent_keys < WINDOW_KEYS && scheduler->recent_conflicts < WINDOW_CONFLICTS) return;
    scheduler->recent_keys /= 2;
    scheduler->recent_conflicts /= 2;
}

void kw_txn_conflict_rate_note_start(const struct kw_txn_run *run) {
    if (is_typical(run)) run->scheduler->recent_keys += run->batch.keys;
    decay(run->scheduler);
}

void kw_txn_conflict_rate_note_conflict(const struct kw_txn_run *run) {
    if (is_typical(run)) run->scheduler->recent_conflicts++;
    decay(run->scheduler);
}

bool kw_txn_conflict_rate_allows(const struct kw_txn_scheduler *scheduler, size_t key_count) {
    return 100 * key_count * scheduler->recent_conflicts <= MAX_CONFLICT_PERCENT * scheduler->recent_keys;
}
