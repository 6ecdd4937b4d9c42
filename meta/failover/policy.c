/* Reads the limits on automatic failover from the replicated state. */
#include "meta/failover/policy.h"

#include <stdio.h>

#include "base/clock.h"
#include "base/safety_times.h"
#include "cluster/failover/witness.h"
#include "meta/history/state/history.h"
#include "meta/state/proxy_record.h"

unsigned kw_failover_policy_weakest_durability(const struct kw_meta_state *state) {
    for (unsigned level = 1; level <= KW_DURABLE_MAX; level++) {
        char key[KW_DURABLE_KEY_SIZE];
        snprintf(key, sizeof(key), KW_DURABLE_KEY_FORMAT, level);
        if (kw_meta_state_version(state, KW_META_FAMILIES, key)) return level;
    }
    return 0;
}

bool kw_failover_policy_promises_in_sync(const struct kw_meta_state *state) {
    return kw_meta_state_version(state, KW_META_FAMILIES, KW_DURABLE_IN_SYNC_KEY) != 0;
}

long long kw_failover_policy_max_loss_s(const struct kw_meta_state *state, long long setting) {
    return kw_failover_policy_promises_in_sync(state) ? KW_SYNC_LOSS_S : setting;
}

bool kw_failover_policy_all_writes_wait(const struct kw_meta_state *state) {
    const struct kw_pages_table *proxies = kw_meta_state_table(state, KW_META_PROXIES);
    struct kw_pages_table_item proxy;
    for (uint64_t cursor = 0; kw_pages_table_next(proxies, &cursor, &proxy);) {
        if (kw_proxy_record_writes(&proxy) != KW_PROXY_WRITES_DURABLE) return false;
    }
    return kw_pages_table_count(proxies) > 0;
}

long long kw_failover_policy_pause_left_ms(const struct kw_meta_state *state) {
    uint64_t until_ms, now_ms = kw_clock_wall_us() / 1000;
    if (!kw_history_table_failover_pause(state, &until_ms)) return 0;
    if (until_ms == 0) return -1;
    return until_ms > now_ms ? (long long)(until_ms - now_ms) : 0;
}
