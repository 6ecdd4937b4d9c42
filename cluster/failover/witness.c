/* See witness.h. Offsets are comparable only within one replication history, which Redis names by a replication ID. */
#include "cluster/failover/witness.h"

#include <string.h>

static bool is_replica_of(const struct kw_failover_world *world, unsigned index, unsigned primary) {
    return index != primary && world->nodes[index].primary_index == (int)primary;
}

/* Unreachable replicas count toward n, because they may have confirmed writes before they failed. */
static unsigned quorum_size(const struct kw_failover_world *world, unsigned primary) {
    unsigned replicas = 0;
    for (unsigned i = 0; i < world->count; i++) replicas += is_replica_of(world, i, primary);
    return replicas > world->durable ? replicas - world->durable + 1 : 1;
}

bool kw_witness_is_valid(const struct kw_failover_node *primary, const struct kw_node_info *replica) {
    if (!kw_node_info_is_replica(replica) || replica->syncing || replica->loading) return false;
    if (strcmp(replica->link, "up") != 0 && replica->link_down_s < 0) return false;
    return !primary->restarted || !primary->info || strcmp(replica->replid, primary->info->replid) != 0;
}

bool kw_witness_covers(const struct kw_failover_node *primary, const struct kw_node_info *one,
                       const struct kw_node_info *other) {
    if (strcmp(one->replid, other->replid) == 0) return one->offset >= other->offset;
    /* A replica that is still in an earlier history has confirmed nothing to this primary, whatever its offset. */
    if (strcmp(one->replid2, other->replid) == 0) return true;
    if (strcmp(other->replid2, one->replid) == 0) return false;
    return primary->history && strcmp(one->replid, primary->history) == 0;
}

bool kw_witness_has_quorum(const struct kw_failover_world *world, unsigned primary, unsigned candidate,
                           uint64_t since_ms) {
    const struct kw_failover_node *old = &world->nodes[primary];
    unsigned covered = 0;
    if (!kw_witness_is_valid(old, world->nodes[candidate].info)) return false;
    for (unsigned i = 0; i < world->count; i++) {
        const struct kw_failover_node *node = &world->nodes[i];
        if (!is_replica_of(world, i, primary) || !node->info || node->info_ms < since_ms) continue;
        covered +=
            kw_witness_is_valid(old, node->info) && kw_witness_covers(old, world->nodes[candidate].info, node->info);
    }
    return covered >= quorum_size(world, primary);
}

bool kw_witness_quorum_is_possible(const struct kw_failover_world *world, unsigned primary) {
    unsigned possible = 0;
    for (unsigned i = 0; i < world->count; i++) {
        const struct kw_failover_node *node = &world->nodes[i];
        if (!is_replica_of(world, i, primary) || node->health == KW_HEALTH_GONE) continue;
        possible += !node->info || kw_witness_is_valid(&world->nodes[primary], node->info);
    }
    return possible >= quorum_size(world, primary);
}
