/*
 * A primary whose disk is full still responds and replicates, but rejects every write with MISCONF. A planned failover
 * ends that without losing a write.
 *
 * It usually costs the shard a copy, because a replica that cannot save exits by design. So the failover starts only
 * if the failure lasts, and only if a member is known to do better. Otherwise, the shard keeps serving reads, and
 * recovers by itself once the disk has room.
 */
#include "cluster/failover/disk_failure.h"

#include <sys/param.h>

#include "cluster/failover/candidate.h"
#include "cluster/failover/internal.h"

enum {
    GRACE_MS = 7000,      /* a rewrite that fills the disk fails, and then frees its space */
    RETRY_MS = 30000,     /* each attempt delays the shard's reads */
    PROBATION_MS = 60000, /* after a replica's own failure */
    FRESH_MS = 2000,      /* the greatest age of a replica's INFO */

    /* A disk with less free space than both of these is almost full. */
    RESERVE_PERCENT = 5,
    RESERVE_BYTES = 256 * 1024 * 1024,
};

bool kw_disk_failure_is_likely(const struct kw_node_info *info) {
    if (info->disk.save_failed) return true;
    if (!kw_node_info_knows_disk(info)) return false;
    return info->disk.free_bytes < MIN(info->disk.total_bytes / 100 * RESERVE_PERCENT, RESERVE_BYTES);
}

static bool is_due(const struct kw_failover_input *input, const struct kw_failover_node *primary) {
    if (!is_up(primary) || !primary->slots) return false;
    if (!primary->saves.block_writes || !primary->saves.failing_since_ms) return false;
    if (is_recent(input, primary->aborted_ms, RETRY_MS)) return false;
    return age_ms(input, primary->saves.failing_since_ms) >= GRACE_MS;
}

/*
 * The probation keeps two bad disks from trading the role back and forth:
 *
 *   1. Neither node has room for a snapshot. A's fails first, and B replaces it.
 *   2. A restarts, which clears its error.
 *   3. B's snapshot fails too, and A would look healthy until it tries to save again.
 */
static bool may_take_over(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    if (!is_up(replica) || !replica->info) return false;
    if (!is_recent(input, replica->info_ms, FRESH_MS)) return false;
    if (!kw_node_info_knows_disk(replica->info) || kw_disk_failure_is_likely(replica->info)) return false;
    if (is_recent(input, replica->saves.last_failed_ms, PROBATION_MS)) return false;
    return kw_candidate_check(input, replica) == NULL;
}

/* Judges the replicas by the rules of `op`, so that 'failover-max-loss' cannot admit one that is not in sync. */
static const struct kw_failover_node *find_successor(const struct kw_failover_input *idle, unsigned primary,
                                                     const struct kw_failover_op *op) {
    struct kw_failover_input input = *idle;
    input.op = op;

    const struct kw_failover_node *best = NULL;
    for (unsigned i = 0; i < input.count; i++) {
        const struct kw_failover_node *node = &input.nodes[i];
        if (!is_replica_of(&input, i, primary) || !may_take_over(&input, node)) continue;
        if (!best || kw_candidate_is_better(&input, node, best)) best = node;
    }
    return best;
}

void kw_disk_failure_plan(struct kw_failover_next *next, const struct kw_failover_input *input) {
    KW_ASSERT(!input->op);
    if (input->paused) return;

    for (unsigned i = 0; i < input->count; i++) {
        if (!is_primary(input, i) || !is_due(input, &input->nodes[i])) continue;

        struct kw_failover_op op = {.reason = KW_FAILOVER_PLANNED, .step = KW_FAILOVER_FENCE};
        const struct kw_failover_node *successor = find_successor(input, i, &op);
        if (!successor) continue;

        memcpy(op.from, input->nodes[i].id, KW_TOPO_ID_LEN);
        memcpy(op.to, successor->id, KW_TOPO_ID_LEN);
        *next = (struct kw_failover_next){.action = KW_DO_RECORD, .node = i, .op = op, .is_for_disk = true};
        return;
    }
}
