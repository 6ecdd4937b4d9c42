/*
 * Copies the stored promises (policy.h) to the Redis nodes. A proxy sends a write with an explicit level of "durable"
 * only if failovers protect that level. If it starts while the metadata service is down, it reads that from the nodes.
 *
 * A node keeps the copy in memory and shows it in INFO, so the leader repeats the command until both agree. A module of
 * release 0.2 rejects the command, which has no other effect.
 */
#include "base/clock.h"
#include "cluster/failover/witness.h"
#include "cluster/nodes/server_module.h"
#include "meta/failover/internal.h"
#include "meta/failover/policy.h"

enum { RETRY_MS = 2000 }; /* every node has reported INFO again by then */

void kw_failover_promises_copy(struct kw_failover *failover) {
    const struct kw_meta_state *state = kw_failover_state(failover);
    long long promises = kw_failover_policy_weakest_durability(state);
    if (kw_failover_policy_promises_in_sync(state)) promises += KW_PROMISES_IN_SYNC;

    uint64_t now = kw_clock_ms();
    for (int i = 0; i < (int)failover->map->node_count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        const struct kw_probe *probe = kw_failover_node_up_probe(failover, i);
        if (probe == NULL || !kw_node_info_runs_lease(&probe->info) || probe->info.promises == promises) continue;
        if (now < node_state->promises_retry_ms || !kw_maintenance_may_manage(failover->maintenance, probe->id))
            continue;

        node_state->promises_retry_ms = now + RETRY_MS;
        const char *argv[] = {KW_LEASE_COMMAND, "PROMISES", KW_DECIMAL(promises)};
        (void)kw_failover_node_command(failover, probe->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
    }
}
