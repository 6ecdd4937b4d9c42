/* Limits the log by its bytes and by its replay time. */
#include "raft/log_budget.h"

enum { TRAILING_DIVISOR = 4 }; /* a quarter of the interval stays, in entries and in bytes */

/* The log may grow as large as the state. Otherwise, the snapshots of a large state would be most of the writes. */
static uint64_t interval_bytes(const struct kw_log_budget *budget) {
    return budget->snapshot_bytes > KW_LOG_BUDGET_MIN_BYTES ? budget->snapshot_bytes : KW_LOG_BUDGET_MIN_BYTES;
}

bool kw_log_budget_add(struct kw_log_budget *budget, size_t bytes, uint64_t apply_us) {
    KW_ASSERT(bytes <= UINT32_MAX);
    budget->sizes[budget->entries++ % KW_LOG_BUDGET_TRAILING_MAX] = (uint32_t)bytes;
    budget->bytes += bytes;
    budget->replay_us += apply_us;
    return budget->bytes > interval_bytes(budget) || budget->replay_us > KW_LOG_BUDGET_REPLAY_US;
}

void kw_log_budget_reset(struct kw_log_budget *budget, size_t snapshot_bytes) {
    budget->bytes = 0;
    budget->replay_us = 0;
    budget->snapshot_bytes = snapshot_bytes;
}

unsigned kw_log_budget_trailing(const struct kw_log_budget *budget, unsigned snapshot_entries) {
    unsigned most = snapshot_entries / TRAILING_DIVISOR, count = 0;
    if (most > KW_LOG_BUDGET_TRAILING_MAX) most = KW_LOG_BUDGET_TRAILING_MAX;
    for (uint64_t bytes = 0; count < most && count < budget->entries; count++) {
        bytes += budget->sizes[(budget->entries - 1 - count) % KW_LOG_BUDGET_TRAILING_MAX];
        if (bytes > interval_bytes(budget) / TRAILING_DIVISOR) break;
    }
    return count > 0 ? count : 1; /* to libraft, 0 means that the snapshot replaces the entire log */
}
