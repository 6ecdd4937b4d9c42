/*
 * Decides whether a primary that has restarted may serve again. If it simply did:
 *
 *   1. The primary acknowledges a write, and its replica receives it.
 *   2. The primary crashes before the write is on its disk, and restarts before a failover.
 *   3. The replica reconnects, copies the primary, and so discards the only copy of the write.
 *
 * The module therefore lets neither clients nor replicas use the new process until the leader starts its lease. The
 * leader does that once no replica outranks the primary. Until then, the primary counts as dead. plan.c replaces it if
 * a replica is eligible. Otherwise, the shard waits for a replica to return, or for an operator to choose.
 */
#include "cluster/failover/restarted_primary.h"

#include <sys/param.h>

#include "cluster/failover/candidate.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/internal.h"
#include "cluster/failover/lead.h"
#include "cluster/failover/witness.h"

enum { ABSENT_MS = 2000 }; /* how long a restarted primary with all of its data waits for an unresponsive replica */

/* ---- the primary's own data */

bool kw_restarted_primary_has_its_file(const struct kw_failover_input *input, const struct kw_node_info *primary) {
    if (!primary->aof_enabled || primary->aof_stale) return false;
    if (has_short_file(primary)) return false;
    if (has_complete_file(primary)) return true;

    /* Nothing is proved, as after a power failure. The writes since the last fsync may be missing. */
    if (input->durable) return false;
    return primary->keys > 0;
}

bool kw_restarted_primary_has_its_data(const struct kw_failover_input *input, const struct kw_node_info *primary) {
    if (!kw_restarted_primary_has_its_file(input, primary)) return false;
    return has_complete_file(primary) || !kw_in_sync_is_lossless(input->max_loss_s);
}

/*
 * A primary whose data directory is lost restarts without keys, and its replicas must not copy that. But a shard of
 * sessions or rate limiters is empty too if its keys have expired while it was down. Its replicas still have those
 * keys, because only a primary deletes them. The proof of a complete file tells the two apart.
 */
bool kw_restarted_primary_may_be_emptied(const struct kw_node_info *primary) {
    bool is_proved_complete = has_complete_file(primary) && !primary->aof_stale;
    return primary->keys == 0 && !is_proved_complete;
}

/* Returns true if the primary has come back empty, or with a file from before its last full sync. */
static bool shows_data_loss(const struct kw_node_info *primary) {
    return kw_restarted_primary_may_be_emptied(primary) || primary->aof_stale;
}

/* Returns true if the primary's data can be of any age, which also applies to a snapshot. */
static bool may_have_old_data(const struct kw_node_info *primary) {
    return shows_data_loss(primary) || !primary->aof_enabled;
}

/* ---- the replicas */

/* Durable writes wait for the members. A number for "durable" also counts the other replicas. */
static bool may_have_confirmed_writes(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    return is_member(replica) || input->durable;
}

static bool accepts_any_loss(const struct kw_failover_input *input) {
    return input->max_loss_s < 0;
}

/* The replica's process has exited, so it can only return with what it has saved. */
static bool exited_outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                            const struct kw_node_info *primary) {
    if (replica->volatile_only) return false;

    bool has_confirmed = may_have_confirmed_writes(input, replica);
    if (has_confirmed && has_short_file(primary)) return true;
    if (replica->was_empty) return false;
    if (has_confirmed) return may_have_old_data(primary);
    return shows_data_loss(primary) && !accepts_any_loss(input);
}

static bool may_stop_waiting(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                             const struct kw_failover_node *primary) {
    uint64_t waited_ms = age_ms(input, MAX(replica->health_ms, primary->health_ms));
    if (waited_ms < ABSENT_MS) return false;
    if (!kw_restarted_primary_has_its_data(input, primary->info)) return false;
    if (has_complete_file(primary->info)) return true;

    /* A replica that is merely busy still has what a power failure may have cost its primary. */
    return !replica->was_busy;
}

/* The replica may be frozen or cut off, and still have all of its data in memory. */
static bool unresponsive_outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                                  const struct kw_failover_node *primary) {
    if (may_stop_waiting(input, replica, primary)) return false;
    if (may_have_confirmed_writes(input, replica)) return true;
    return may_have_old_data(primary->info) && !accepts_any_loss(input);
}

/* Returns true for an abandoned candidate that no failover is going to promote. */
static bool is_stranded(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    if (input->op) return false;
    return kw_candidate_is_abandoned(replica) && !kw_candidate_may_resume(input, replica);
}

/* The slot map lists the node as a replica, but it reports that it is a primary. */
static bool promoted_outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                              const struct kw_node_info *primary) {
    bool has_keys = replica->info->keys > 0;

    /* Such a member becomes a replica again only after its primary serves, so only an operator could end the wait. */
    if (is_stranded(input, replica)) {
        if (kw_restarted_primary_may_be_emptied(primary)) return has_keys;

        bool is_blank = !has_keys && !replica->info->order.synced_term;
        if (is_blank) return !kw_restarted_primary_has_its_file(input, primary);
        return !kw_restarted_primary_has_its_data(input, primary);
    }

    if (is_member(replica)) return true;
    return has_keys && shows_data_loss(primary);
}

/* Either copy may be the newer one. */
static bool possible_lead_outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                                   const struct kw_node_info *primary) {
    if (!may_have_confirmed_writes(input, replica)) return !accepts_any_loss(input);
    if (!input->durable || !is_member(replica)) return true;
    if (!has_complete_file(primary) || may_have_old_data(primary)) return true;

    /*
     * The primary's file has every confirmed write. A member that has fallen behind or lacks a quorum cannot be
     * promoted, so it would keep the shard down for nothing.
     */
    if (lacks_owed_writes(replica)) return false;
    return kw_witness_has_quorum(input, (unsigned)replica->primary_index, (unsigned)(replica - input->nodes), 0);
}

/* The primary could serve. An eligible member still replaces it, as it would have if the restart had taken longer. */
static bool no_lead_outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                             const struct kw_node_info *primary) {
    if (!is_member(replica)) return false;
    if (input->paused || input->durable) return false;

    bool primary_has_only_saved_copy = replica->info->aof_stale && has_complete_file(primary);
    if (primary_has_only_saved_copy) return false;
    return kw_candidate_check(input, replica) == NULL;
}

/* Returns true if the restarted primary must wait for this replica, or be replaced by it. */
static bool outranks(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                     const struct kw_failover_node *primary) {
    if (replica->health == KW_HEALTH_GONE) return exited_outranks(input, replica, primary->info);
    if (replica->health == KW_HEALTH_UNRESPONSIVE) return unresponsive_outranks(input, replica, primary);

    bool has_reported_data = has_info_since(replica, primary->health_ms) && !replica->info->loading;
    if (!has_reported_data) return may_have_confirmed_writes(input, replica) || may_have_old_data(primary->info);
    if (!kw_node_info_is_replica(replica->info)) return promoted_outranks(input, replica, primary->info);

    enum kw_lead lead = kw_lead_find(input, replica);
    if (lead == KW_LEAD_CERTAIN) return true;
    if (lead == KW_LEAD_POSSIBLE) return possible_lead_outranks(input, replica, primary->info);
    return no_lead_outranks(input, replica, primary->info);
}

bool kw_restarted_primary_may_serve(const struct kw_failover_input *input, unsigned primary) {
    KW_ASSERT(primary < input->count);
    const struct kw_failover_node *node = &input->nodes[primary];

    /*
     * The decision to keep a primary is final, because it empties the in-sync set. If the primary's last keys then
     * expired or left with their slots, a replica would seem to have more, but could not be promoted.
     */
    if (node->kept) return true;
    if (node->info->loading) return false;
    if (!is_primary(input, primary)) return true; /* a shard without slots has nothing to lose */

    for (unsigned i = 0; i < input->count; i++) {
        if (is_replica_of(input, i, primary) && outranks(input, &input->nodes[i], node)) return false;
    }
    return true;
}
