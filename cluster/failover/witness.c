/*
 * Judges which durable writes a replica has. Being the best reachable replica is not enough. With "durable" 1 and the
 * replicas A and B:
 *
 *   1. Only A confirms a write, and the client gets its reply.
 *   2. The primary fails, and A restarts or becomes unreachable.
 *   3. If B were promoted, the write would be lost. So B needs both replicas as witnesses, and the shard waits.
 *
 * Offsets are comparable only within one replication history.
 */
#include "cluster/failover/witness.h"

#include <string.h>

#include "cluster/failover/in_sync.h"
#include "cluster/failover/internal.h"

/* Unreachable replicas count toward n, because they may have confirmed writes before they failed. */
static unsigned quorum_size(const struct kw_failover_input *input, unsigned primary) {
    unsigned replicas = 0;
    for (unsigned i = 0; i < input->count; i++) replicas += is_replica_of(input, i, primary);
    return replicas > input->durable ? replicas - input->durable + 1 : 1;
}

bool kw_witness_is_valid(const struct kw_node_info *replica) {
    if (!kw_node_info_is_replica(replica)) return false;
    if (replica->syncing || replica->loading) return false;
    if (strcmp(replica->link, "up") == 0) return true;

    bool was_ever_linked = replica->link_down_s >= 0; /* false in a new process */
    return was_ever_linked;
}

/* Returns true for a member that has restarted, and knows which offset its append-only file reaches. */
static bool has_reloaded(const struct kw_failover_node *node) {
    return is_member(node) && knows_file_offset(node->info);
}

static long long offset_of(const struct kw_failover_node *node) {
    return has_reloaded(node) ? file_offset(node->info) : node->info->offset;
}

/* A power failure can falsify what a restarted member reports, so it counts only if the primary has lost writes. */
static bool is_witness(const struct kw_failover_node *node, const struct kw_failover_node *primary) {
    if (kw_witness_is_valid(node->info)) return true;

    bool primary_has_lost_writes = primary->restarted && has_short_file(primary->info);
    return primary_has_lost_writes && has_reloaded(node);
}

/* Returns true if the previous replication ID of `later` is the current one of `earlier`. */
static bool continues(const struct kw_failover_node *later, const struct kw_failover_node *earlier) {
    return strcmp(later->info->replid2, earlier->info->replid) == 0;
}

static bool share_history(const struct kw_failover_node *one, const struct kw_failover_node *other) {
    if (strcmp(one->info->replid, other->info->replid) == 0) return true;

    long long term = one->info->order.synced_term;
    bool have_copied_same_primary = term && term == other->info->order.synced_term;
    if (!have_copied_same_primary) return false;

    /*
     * That primary has changed its replication ID within its term. If it has taken over again, its history continues.
     * If it has restarted, it may not. But that empties the in-sync set, so two members always share a history.
     */
    if (is_member(one) && is_member(other)) return true;
    return continues(one, other) || continues(other, one);
}

bool kw_witness_covers(const struct kw_failover_node *one, const struct kw_failover_node *other) {
    /* An append-only file stores no replication ID, but the members share a history. */
    if (is_member(one) && is_member(other)) {
        if (has_reloaded(one) || has_reloaded(other)) return offset_of(one) >= offset_of(other);
    }
    if (share_history(one, other)) return one->info->offset >= other->info->offset;

    /* A replica that is still in an earlier history has confirmed nothing to this primary, whatever its offset. */
    if (continues(one, other)) return true;
    if (continues(other, one)) return false;
    return is_member(one) && one->history == kw_in_sync_history(one->info->replid);
}

/*
 * Returns true if the witness may have lost a write that the primary still has, and that the candidate lacks:
 *
 *   1. The witness confirms a durable write that the candidate has not received.
 *   2. The nodes restart. The witness's file has lost the write. The primary's file is short too, but has it.
 *   3. The candidate now covers the witness, but its promotion would discard the only copy of the write.
 */
static bool may_be_behind_primary(const struct kw_failover_node *candidate, const struct kw_failover_node *witness,
                                  const struct kw_failover_node *primary) {
    if (kw_witness_is_valid(witness->info)) return false;
    KW_ASSERT(has_short_file(primary->info)); /* see is_witness() */

    if (!has_short_file(witness->info)) return false;
    if (primary->info->aof_stale) return false;
    return offset_of(candidate) <= file_offset(primary->info);
}

/* Returns true if the candidate is known to have every write that `node` has confirmed. */
static bool vouches_for(const struct kw_failover_node *node, const struct kw_failover_node *candidate,
                        const struct kw_failover_node *primary) {
    if (!is_witness(node, primary)) return false;
    if (!kw_witness_covers(candidate, node)) return false;
    return !may_be_behind_primary(candidate, node, primary);
}

bool kw_witness_has_quorum(const struct kw_failover_input *input, unsigned primary, unsigned candidate,
                           uint64_t since_ms) {
    KW_ASSERT(primary < input->count);
    KW_ASSERT(candidate < input->count);
    if (!is_witness(&input->nodes[candidate], &input->nodes[primary])) return false;

    unsigned witnesses = 0;
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!is_replica_of(input, i, primary) || !has_info_since(node, since_ms)) continue;
        if (vouches_for(node, &input->nodes[candidate], &input->nodes[primary])) witnesses++;
    }
    return witnesses >= quorum_size(input, primary);
}
