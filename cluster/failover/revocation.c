/*
 * Ends the lease of an unresponsive primary before a replica replaces it. Without that:
 *
 *   1. The primary and a proxy are cut off from the metadata nodes, so that proxy misses the fence.
 *   2. The leader promotes a replica.
 *   3. The old primary keeps acknowledging that proxy's writes.
 *   4. The partition heals. The old primary copies its successor, and those writes are lost.
 *
 * A primary serves only while every member promises not to take over (module/lease/rule.h), so one member is enough to
 * stop it. REVOKE tells that member not to renew its promise, and the reply shows whether the promise has run out.
 */
#include "cluster/failover/revocation.h"

#include <sys/param.h>

#include "base/safety_times.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/internal.h"

/*
 * While a member lags, the leader extends the lease in its place. The member's own promise can then have run out while
 * the primary still serves, so its reply proves nothing until the last extension has ended.
 */
static bool may_be_extended(const struct kw_failover_input *input, const struct kw_failover_node *member) {
    if (!member->owed_offset) return false;
    return age_ms(input, member->extended_ms) < KW_SYNC_EXTENSION_MS;
}

static bool has_promise_ended(const struct kw_failover_input *input, const struct kw_failover_node *member) {
    const struct kw_failover_progress *progress = &input->progress;
    if (!progress->unleased_ms) return false;

    /* A member that has restarted or changed its primary since has forgotten REVOKE, and renews the lease again. */
    if (progress->revoke_serial != member->info->lease_serial) return false;

    /* REVOKE also wears off by itself. It must still be in effect when a delayed TAKEOVER arrives. */
    return is_recent(input, progress->revoke_ms, KW_FAILOVER_REVOKED_AGE_MS);
}

enum kw_revocation kw_revocation_plan(struct kw_failover_next *next, const struct kw_failover_input *input,
                                      unsigned replica) {
    const struct kw_failover_node *node = &input->nodes[replica];
    KW_ASSERT(node->info);
    if (!is_member(node) || node->info->lease == KW_LEASE_OFF) return KW_REVOCATION_IMPOSSIBLE;

    if (may_be_extended(input, node)) {
        wait_for(next, KW_FAILOVER_REVOKE_POLL_MS);
        return KW_REVOCATION_PENDING;
    }
    if (has_promise_ended(input, node)) return KW_REVOCATION_DONE;

    if (is_recent(input, input->progress.revoke_ms, KW_FAILOVER_REVOKE_POLL_MS)) {
        wait_for(next, KW_FAILOVER_REVOKE_POLL_MS);
    } else {
        set_action(next, KW_DO_REVOKE, replica, NULL);
    }
    return KW_REVOCATION_PENDING;
}

uint64_t kw_revocation_stopped_ms(const struct kw_failover_input *input, unsigned primary) {
    const struct kw_failover_node *node = &input->nodes[primary];
    if (node->health == KW_HEALTH_GONE) return node->health_ms;
    return MAX(input->progress.unleased_ms, input->progress.fenced_ms);
}
