/* Answers questions about a whole shard, from the map and the nodes' latest INFO. Changes nothing. */
#include "meta/failover/shards.h"

#include <string.h>

#include "base/alloc.h"
#include "meta/failover/handover.h"

void kw_failover_shards_init(struct kw_failover_shards *shards, const struct kw_map *map) {
    shards->first = kw_calloc(2 * (size_t)map->node_count + 1, sizeof(*shards->first));
    shards->next = shards->first + map->node_count;
    for (unsigned i = 0; i < map->node_count; i++) shards->first[i] = -1;

    for (int i = (int)map->node_count - 1; i >= 0; i--) {
        int primary = map->nodes[i].primary_index;
        if (primary < 0 || primary == i) continue;
        shards->next[i] = shards->first[primary];
        shards->first[primary] = i;
    }
}

void kw_failover_shards_deinit(struct kw_failover_shards *shards) {
    kw_free(shards->first);
}

bool kw_failover_shards_is_failing_over(const struct kw_failover *failover, int primary) {
    const struct kw_failover_op *op = &failover->op;
    if (!failover->op_version) return false;

    /* In its first step, a planned failover may be waiting for its replica to join the set. */
    if (op->reason == KW_FAILOVER_PLANNED && op->step == KW_FAILOVER_FENCE) return false;
    if (failover->op_unsupported) return true; /* it could be about any shard */

    const char *id = failover->map->nodes[primary].id;
    return strcmp(op->from, id) == 0 || strcmp(op->to, id) == 0;
}

/* A node that has never reported is assumed to have the module. */
static bool may_run_lease(const struct kw_failover *failover, int index) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, (unsigned)index);
    bool has_reported = probe && probe->info.role[0];
    if (!has_reported) return true;
    return kw_node_info_runs_lease(&probe->info);
}

bool kw_failover_shards_wants_lease(const struct kw_failover *failover, const struct kw_failover_shards *shards,
                                    int primary) {
    if (failover->node_states[primary].delegated) return false;
    if (!may_run_lease(failover, primary)) return false;

    /* A lease needs a replica that can renew it. */
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (may_run_lease(failover, i)) return true;
    }
    return false;
}

/* Returns true if a replica of the map has had its lease turned off, and now reports the primary role. */
static bool is_promoted_by_hand(const struct kw_failover *failover, int replica) {
    const struct kw_probe *probe = kw_failover_node_running_probe(failover, replica);
    if (!probe) return false;
    if (failover->map->nodes[replica].replaced) return false; /* its role is left over from a failover */
    if (probe->info.loading) return false; /* a replica reports the primary role until it has loaded its files */

    bool is_turned_off = kw_node_info_runs_lease(&probe->info) && probe->info.lease == KW_LEASE_OFF;
    return is_turned_off && !kw_node_info_is_replica(&probe->info);
}

/*
 * Returns true if an operator has changed the roles without the service, as with KW.LEASE OFF and CLUSTER FAILOVER.
 * The recorded primary's own report decides, unless that node is down or fenced.
 */
static bool is_bypassed(const struct kw_failover *failover, const struct kw_failover_shards *shards, int primary) {
    const struct kw_probe *own = kw_failover_node_up_probe(failover, primary);
    if (own && !kw_node_info_is_fenced(&own->info)) return kw_node_info_is_replica(&own->info) && !own->info.order.term;

    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (is_promoted_by_hand(failover, i)) return true;
    }
    return false;
}

bool kw_failover_shards_wants_order(const struct kw_failover *failover, const struct kw_failover_shards *shards,
                                    int primary) {
    if (!kw_failover_shards_wants_lease(failover, shards, primary)) return false;
    if (is_bypassed(failover, shards, primary)) return false;
    if (failover->node_states[primary].slots > 0) return true;

    /* A shard that has given away all of its slots needs no order, and the servers may merge it into another one. */
    return kw_handover_is_target(kw_failover_state(failover), primary);
}
