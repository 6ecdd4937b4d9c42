/*
 * Decides which replicas of a shard may be promoted, and which of them is best.
 *
 * After a promotion, the whole shard copies the candidate, so any write that it lacks is lost. A candidate must be able
 * to work as a primary (check_ability), and must have the shard's data (check_data). Normally, that is a member that
 * has not restarted. A forced failover and 'failover-max-loss' relax the second check.
 */
#include "cluster/failover/candidate.h"

#include <string.h>

#include "cluster/failover/disk_failure.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/internal.h"
#include "cluster/failover/lead.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/witness.h"

/* ---- accepted losses */

/* Returns true if the record of a forced failover names this node. */
static bool is_forced_to(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    return is_forced(input) && strcmp(input->op->to, node->id) == 0;
}

/* Returns true if the operator accepts the loss of the writes that this replica lacks. */
static bool accepts_loss(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    if (is_forced(input)) return true;
    if (is_planned(input)) return false;

    /* A replica that has restarted or rejected a write can lack writes of any age. */
    bool is_intact = kw_witness_is_valid(replica->info) && !replica->info->diverged;
    long long behind_ms = is_intact ? replica->behind_ms : -1;
    return kw_in_sync_allows_loss(input->max_loss_s, behind_ms);
}

/* Returns true if the operator gives up all of the shard's data, by forcing a failover while the primary is away. */
static bool accepts_empty_shard(const struct kw_failover_input *input, const struct kw_failover_node *primary) {
    if (!is_forced(input)) return false;
    return !is_up(primary) && !primary->restarted;
}

/* ---- eligibility */

static const char *check_ability(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    const struct kw_node_info *info = node->info;
    bool reports_replica_role = info && kw_node_info_is_replica(info);
    if (!reports_replica_role || node->primary_index < 0) return "its replicas do not report the replica role";

    if (node->restricted) return "its nodes deny commands that a safe failover needs";
    if (node->needs_module && !kw_node_info_runs_lease(info)) {
        return "its replicas have not loaded the Keyway module and would ignore cross-slot locks (add 'loadmodule' for "
               "keyway.so to their configuration and restart them)";
    }

    /* Such a node would confirm no writes. That is better than no primary, but worse than a healthy one. */
    if (is_planned(input) && kw_node_info_has_failed(info, KW_SAFETY_LEASE_FILE))
        return "its replicas cannot update their lease files";

    /* Such a node would reject writes, or exit. */
    if (is_planned(input) && kw_node_info_is_disk_full(info)) return "its replicas have no free disk space";

    if (info->priority == 0) return "its replicas have replica-priority 0";
    if (info->syncing || info->loading) return "its replicas are still loading data";
    return NULL;
}

bool kw_candidate_is_blank(const struct kw_node_info *replica) {
    if (kw_witness_is_valid(replica)) return false;
    return replica->keys == 0 && !knows_file_offset(replica);
}

/* A replica ignores its maxmemory until it is promoted. That of a full cache is always near it, so there is a margin.
 */
static bool would_evict(const struct kw_node_info *replica) {
    if (!replica->maxmemory || strcmp(replica->removals.policy, "noeviction") == 0) return false;
    return replica->used_memory - replica->maxmemory > replica->maxmemory / 4;
}

/*
 * Returns true if the member's data comes from its own primary. If another node has taken that primary's address, a
 * member may have copied it. Its promotion would replace the shard's keys with those of that node.
 */
static bool follows_shard_history(const struct kw_failover_node *member, const struct kw_failover_node *primary) {
    const struct kw_node_info *info = member->info;
    if (member->history == kw_in_sync_history(info->replid)) return true;
    if (member->history == kw_in_sync_history(info->replid2)) return true;

    /*
     * Each takeover changes the replication ID, so the recorded one can be older than both. It is then enough that the
     * member has copied the primary of the current term, unless its latest ID comes from a full sync. That may have
     * been with a foreign node, and sets replid2 to zeros.
     */
    bool has_continued = info->replid2[strspn(info->replid2, "0")] != '\0';
    if (!has_continued) return false;
    return info->order.synced_term && info->order.synced_term == primary->term;
}

/* A member that has restarted has only what it saved. That is enough if its primary has restarted with less. */
static const char *check_restarted_member(const struct kw_node_info *member, enum kw_lead lead) {
    /* A member that restarts before the rewrite that follows a full sync loads data of any age. */
    bool has_best_file = lead == KW_LEAD_CERTAIN && !member->aof_stale;
    if (has_best_file) return NULL;
    return "its in-sync replicas have restarted, and may have lost data";
}

/* Checks a replica for which no loss is accepted. `lead` is KW_LEAD_NONE unless the primary has restarted. */
static const char *check_membership(const struct kw_failover_input *input, const struct kw_failover_node *node,
                                    enum kw_lead lead) {
    /* A replica skips a command that it cannot run, but still counts it in its offset. */
    if (node->info->diverged) return "its replicas have rejected writes of their primary, and lack them";

    bool is_running_member = is_member(node) && kw_witness_is_valid(node->info);
    if (lead == KW_LEAD_POSSIBLE && !is_running_member)
        return "the data of a replica may be newer or older than what the primary has loaded";

    if (!is_member(node)) return "it has no in-sync replica, so a failover could lose acknowledged writes";
    if (lacks_owed_writes(node)) return "its replica has fallen behind, and may lack acknowledged writes";
    if (!is_running_member) return check_restarted_member(node->info, lead);
    if (!follows_shard_history(node, primary_of(input, node))) return "its replicas have copied another node";
    return NULL;
}

static const char *check_data(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    const struct kw_failover_node *primary = primary_of(input, node);
    if (kw_candidate_is_blank(node->info) && !accepts_empty_shard(input, primary))
        return "its replicas have never been in sync";
    if (would_evict(node->info) && !accepts_loss(input, node))
        return "its replicas exceed their maxmemory and would evict keys if promoted";
    if (is_forced_to(input, node)) return NULL;

    if (!primary->restarted) {
        if (accepts_loss(input, node)) return NULL;
        return check_membership(input, node, KW_LEAD_NONE);
    }

    /*
     * A restarted primary may have all of its data, and would discard that to copy a stale replica. So an accepted loss
     * covers only a replica that is known to have more.
     */
    enum kw_lead lead = kw_lead_find(input, node);
    if (lead == KW_LEAD_CERTAIN && accepts_loss(input, node)) return NULL;
    return check_membership(input, node, lead);
}

const char *kw_candidate_check(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    const char *problem = check_ability(input, node);
    if (problem) return problem;
    return check_data(input, node);
}

/* ---- abandoned candidates */

bool kw_candidate_is_abandoned(const struct kw_failover_node *node) {
    if (!is_member(node) || !node->replaced) return false;
    if (!node->info || node->info->loading) return false;
    return !kw_node_info_is_replica(node->info) && kw_node_info_is_fenced(node->info);
}

/* The member's history was checked before its promotion. That has changed its replication IDs, so they are ignored. */
bool kw_candidate_may_resume(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    if (!kw_candidate_is_abandoned(node)) return false;
    if (is_forced_to(input, node)) return true;

    /* The leader has extended the old primary's lease, so that node may have taken writes without this member. */
    if (node->owed_offset) return false;

    /*
     * A replica that restarts empty, and whose replication the module then stops, also looks like a fenced primary. It
     * must not replace a primary that has its data.
     */
    bool has_copied_a_primary = node->info->order.synced_term != 0;
    return has_copied_a_primary || kw_restarted_primary_has_its_data(input, node->info);
}

/* ---- ranking */

/* The first difference decides. */
bool kw_candidate_is_better(const struct kw_failover_input *input, const struct kw_failover_node *one,
                            const struct kw_failover_node *than) {
    bool is_intact = !one->info->diverged;
    bool other_is_intact = !than->info->diverged;
    if (is_intact != other_is_intact) return is_intact;

    /*
     * The other replicas can follow an older release, but may reject the writes of a newer one. That matters more than
     * the offset in a planned failover, which waits for its candidate to catch up.
     */
    long newer_by = kw_node_info_release(one->info) - kw_node_info_release(than->info);
    if (newer_by && is_planned(input)) return newer_by < 0;

    bool has_good_disk = !kw_disk_failure_is_likely(one->info);
    bool other_has_good_disk = !kw_disk_failure_is_likely(than->info);
    if (has_good_disk != other_has_good_disk && is_planned(input)) return has_good_disk;

    bool covers = kw_witness_covers(one, than);
    bool is_covered = kw_witness_covers(than, one);
    if (covers != is_covered) return covers;
    if (one->info->offset != than->info->offset) return one->info->offset > than->info->offset;

    /* Neither has more data, so prefer the one that makes the better primary. */
    if (newer_by) return newer_by < 0;
    if (has_good_disk != other_has_good_disk) return has_good_disk;

    bool saves_lease = !kw_node_info_has_failed(one->info, KW_SAFETY_LEASE_FILE);
    bool other_saves_lease = !kw_node_info_has_failed(than->info, KW_SAFETY_LEASE_FILE);
    if (saves_lease != other_saves_lease) return saves_lease;

    if (one->info->aof_rewriting != than->info->aof_rewriting) return than->info->aof_rewriting;
    return one->info->priority < than->info->priority;
}
