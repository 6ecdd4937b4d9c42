/* Decides whether a primary that has restarted may serve again, or must wait for a replica or be replaced by one. */
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/candidate.h"
#include "cluster/failover/plan.h"
#include "cluster/failover/witness.h"

enum { ABSENT_MS = 2000 }; /* how long a restarted primary with all of its data waits for an unresponsive replica */

bool kw_restarted_primary_has_its_data(const struct kw_failover_input *input, const struct kw_node_info *primary) {
    if (!primary->aof_enabled || primary->aof_stale || primary->aof_offset < 0) return false;
    return primary->aof_offset > 0 || (primary->keys > 0 && !input->durable);
}

/*
 * A primary whose data directory is lost restarts without keys, and its replicas must not copy that. But a shard of
 * sessions or rate limiters is empty too if its keys have expired while it was down. Its replicas still have those
 * keys, because only a primary deletes them. The proof of a complete file tells the two apart.
 */
bool kw_restarted_primary_may_be_emptied(const struct kw_node_info *primary) {
    bool is_proved_complete = primary->aof_offset > 0 && !primary->aof_stale;
    return primary->keys == 0 && !is_proved_complete;
}

/* A replica that is merely busy still has what a power failure may have cost its primary, so it is worth the wait. */
static bool may_serve_without(const struct kw_failover_input *input, const struct kw_node_info *primary,
                              const struct kw_failover_node *replica) {
    return kw_restarted_primary_has_its_data(input, primary) && (primary->aof_offset > 0 || !replica->was_busy);
}

/*
 * Returns true if the restarted primary must wait for this replica, or be replaced by it. A replica outside the in-sync
 * set counts too if it can have confirmed a durable write, or if the primary has no up-to-date append-only file.
 */
static bool outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                     const struct kw_failover_node *primary) {
    const struct kw_node_info *own = primary->info, *info = replica->info;
    bool member = replica->sync == KW_SYNC_IN, needed = member || input->durable;
    bool lost_data = kw_restarted_primary_may_be_emptied(own) || own->aof_stale,
         in_doubt = lost_data || !own->aof_enabled;
    bool any_loss = input->max_loss_s < 0;
    if (replica->health == KW_HEALTH_GONE) {
        if (replica->volatile_only) return false;
        if (needed && own->aof_offset < 0) return true;
        return !replica->was_empty && (needed ? in_doubt : lost_data && !any_loss);
    }
    if (replica->health == KW_HEALTH_UNRESPONSIVE) { /* it may still have its data in memory */
        uint64_t since_ms = replica->health_ms > primary->health_ms ? replica->health_ms : primary->health_ms;
        if (input->now_ms - since_ms >= ABSENT_MS && may_serve_without(input, own, replica)) return false;
        return needed || (in_doubt && !any_loss);
    }
    if (!info || info->loading || replica->info_ms < primary->health_ms) return needed || in_doubt;
    /* Such a member becomes a replica again only after its primary serves, so waiting for it would never end. */
    if (is_abandoned(replica) && !input->op && !kw_candidate_may_resume(input, replica))
        return kw_restarted_primary_may_be_emptied(own) ? info->keys > 0
                                                        : !kw_restarted_primary_has_its_data(input, own);
    if (!kw_node_info_is_replica(info)) return member || (info->keys > 0 && lost_data);
    enum lead lead = kw_candidate_lead(input, replica);
    if (!needed) return lead == LEAD_CERTAIN || (lead == LEAD_POSSIBLE && !any_loss);
    /* A complete file has every confirmed write, so it beats a replica that has fallen behind or lacks witnesses. */
    if (input->durable && lead == LEAD_POSSIBLE && member && own->aof_offset > 0 && !in_doubt)
        return info->offset + 1 >= replica->owed_offset &&
               kw_witness_has_quorum(input, (unsigned)replica->primary_index, (unsigned)(replica - input->nodes), 0);
    if (lead != LEAD_NONE) return true;
    bool has_only_saved_copy = info->aof_stale && own->aof_offset > 0;
    return !has_only_saved_copy && !input->paused && !input->durable && !kw_candidate_check(input, replica);
}

/*
 * The primary of an empty shard is not replaced. The decision to keep a primary is final, because it empties the
 * in-sync set. The primary's keys can still expire or leave with their slots, and no replica could then replace it.
 */
bool kw_restarted_primary_may_serve(const struct kw_failover_input *input, unsigned primary) {
    KW_ASSERT(primary < input->count);
    const struct kw_failover_node *node = &input->nodes[primary];
    if (node->kept) return true;
    for (unsigned i = 0; i < input->count && is_primary(input, primary); i++) {
        if (i != primary && input->nodes[i].primary_index == (int)primary && outranks(input, &input->nodes[i], node))
            return false;
    }
    return !node->info->loading;
}
