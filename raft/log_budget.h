/*
 * Decides when the log needs a snapshot before it has 'snapshot-entries' new entries, and how many entries stay after
 * a snapshot. libraft only counts entries, and keeps all of the log in memory. No I/O.
 */
#pragma once

#include "base/base.h"

enum {
    KW_LOG_BUDGET_MIN_BYTES = 32 * 1024 * 1024, /* of entries between snapshots */
    KW_LOG_BUDGET_REPLAY_US = 2000000,          /* to apply them, which a restart does at once */
    KW_LOG_BUDGET_TRAILING_MAX = 2048,          /* entries kept after a snapshot */
};

/* Zero-initialize it. */
struct kw_log_budget {
    uint64_t bytes, replay_us;                  /* of the entries since the last snapshot */
    uint64_t snapshot_bytes;                    /* of that snapshot */
    uint64_t entries;                           /* all that were added */
    uint32_t sizes[KW_LOG_BUDGET_TRAILING_MAX]; /* a ring of the latest ones */
};

/* Counts an applied entry. Returns true if a snapshot is due. */
bool kw_log_budget_add(struct kw_log_budget *budget, size_t bytes, uint64_t apply_us);
/* Starts a new interval after a snapshot of this size was taken or loaded. */
void kw_log_budget_reset(struct kw_log_budget *budget, size_t snapshot_bytes);
/* Returns how many of the latest entries stay for slow followers: from 1 to a quarter of `snapshot_entries`. */
unsigned kw_log_budget_trailing(const struct kw_log_budget *budget, unsigned snapshot_entries);
