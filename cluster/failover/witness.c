/* Judges which durable writes a replica has. Offsets are comparable only within one history. */
#include "cluster/failover/witness.h"

#include <stdlib.h>
#include <string.h>

#include "cluster/failover/in_sync.h"

static bool is_replica_of(const struct kw_failover_input *input, unsigned index, unsigned primary) {
    return index != primary && input->nodes[index].primary_index == (int)primary;
}

/* Unreachable replicas count toward n, because they may have confirmed writes before they failed. */
static unsigned quorum_size(const struct kw_failover_input *input, unsigned primary) {
    unsigned replicas = 0;
    for (unsigned i = 0; i < input->count; i++) replicas += is_replica_of(input, i, primary);
    return replicas > input->durable ? replicas - input->durable + 1 : 1;
}

bool kw_witness_is_valid(const struct kw_node_info *replica) {
    if (!kw_node_info_is_replica(replica) || replica->syncing || replica->loading) return false;
    return strcmp(replica->link, "up") == 0 || replica->link_down_s >= 0;
}

/* Returns true for a member that has restarted, and knows which offset its append-only file reaches. */
static bool has_reloaded(const struct kw_failover_node *node) {
    return node->sync == KW_SYNC_IN && llabs(node->info->aof_offset) > 1;
}

static long long offset_of(const struct kw_failover_node *node) {
    return has_reloaded(node) ? llabs(node->info->aof_offset) : node->info->offset;
}

/* A power failure can falsify what a restarted member reports, so it counts only if the primary has lost writes. */
static bool is_witness(const struct kw_failover_node *node, const struct kw_failover_node *primary) {
    return kw_witness_is_valid(node->info) ||
           (primary->restarted && primary->info->aof_offset < 0 && has_reloaded(node));
}

/*
 * A primary that takes over again continues its history under a new replication ID. One that restarts within its term
 * may not, but that empties the in-sync set.
 */
static bool share_history(const struct kw_failover_node *one, const struct kw_failover_node *other) {
    const struct kw_node_info *a = one->info, *b = other->info;
    if (strcmp(a->replid, b->replid) == 0) return true;
    if (!a->order.synced_term || a->order.synced_term != b->order.synced_term) return false;
    return (one->sync == KW_SYNC_IN && other->sync == KW_SYNC_IN) || strcmp(a->replid2, b->replid) == 0 ||
           strcmp(b->replid2, a->replid) == 0;
}

bool kw_witness_covers(const struct kw_failover_node *one, const struct kw_failover_node *other) {
    if (one->sync == other->sync && (has_reloaded(one) || has_reloaded(other)))
        return offset_of(one) >= offset_of(other); /* the members share a history */
    if (share_history(one, other)) return one->info->offset >= other->info->offset;
    /* A replica that is still in an earlier history has confirmed nothing to this primary, whatever its offset. */
    if (strcmp(one->info->replid2, other->info->replid) == 0) return true;
    if (strcmp(other->info->replid2, one->info->replid) == 0) return false;
    return one->sync == KW_SYNC_IN && one->history == kw_in_sync_history(one->info->replid);
}

/* A member with a short file may have confirmed writes that only the primary's file still has. */
static bool may_be_behind_primary(const struct kw_failover_node *candidate, const struct kw_failover_node *witness,
                                  const struct kw_failover_node *primary) {
    return !kw_witness_is_valid(witness->info) && witness->info->aof_offset < 0 && !primary->info->aof_stale &&
           offset_of(candidate) <= -primary->info->aof_offset;
}

bool kw_witness_has_quorum(const struct kw_failover_input *input, unsigned primary, unsigned candidate,
                           uint64_t since_ms) {
    KW_ASSERT(primary < input->count && candidate < input->count);
    unsigned covered = 0;
    if (!is_witness(&input->nodes[candidate], &input->nodes[primary])) return false;
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!is_replica_of(input, i, primary) || !node->info || node->info_ms < since_ms) continue;
        covered += is_witness(node, &input->nodes[primary]) && kw_witness_covers(&input->nodes[candidate], node) &&
                   !may_be_behind_primary(&input->nodes[candidate], node, &input->nodes[primary]);
    }
    return covered >= quorum_size(input, primary);
}
