/* Decides which replicas of a shard may be promoted, and which of them is best. */
#include "cluster/failover/candidate.h"

#include <stdlib.h>
#include <string.h>

#include "cluster/failover/in_sync.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/witness.h"

static bool accepts_loss(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    bool is_intact = kw_witness_is_valid(replica->info) && !replica->info->diverged;
    return is_forced(input) ||
           (kw_in_sync_allows_loss(input->max_loss_s, is_intact ? replica->behind_ms : -1) && !is_planned(input));
}

/* Returns true if the replica has neither copied a primary nor loaded any data. */
static bool is_blank(const struct kw_node_info *replica) {
    return !kw_witness_is_valid(replica) && replica->keys == 0 && llabs(replica->aof_offset) <= 1;
}

/* Compares the replica with a restarted primary whose append-only file lacked confirmed writes. */
static enum lead find_lead_over_short_file(const struct kw_failover_input *input,
                                           const struct kw_failover_node *replica) {
    const struct kw_node_info *info = replica->info, *primary = input->nodes[replica->primary_index].info;
    bool running = kw_witness_is_valid(info), complete = info->aof_offset > 0;
    bool ahead = !primary->aof_stale && (running ? info->offset : llabs(info->aof_offset)) > -primary->aof_offset;
    if (replica->sync != KW_SYNC_IN) return ahead || (complete && input->durable) ? LEAD_POSSIBLE : LEAD_NONE;
    if (!running && !complete && !ahead) return LEAD_NONE;
    /* An operator may have removed a FLUSHALL from the primary's file. */
    return !running && info->keys == 0 && primary->keys > 0 ? LEAD_POSSIBLE : LEAD_CERTAIN;
}

/*
 * A replica has confirmed a transaction, and then rejects another write. A power failure now costs the primary that
 * transaction. Each copy lacks something, so an operator must choose. Once the replica has left the set, the primary is
 * the only in-sync copy, and needs no more proof than beside any other replica.
 */
static enum lead find_lead_of_diverged(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    const struct kw_node_info *primary = input->nodes[replica->primary_index].info;
    bool lacks_proof = replica->sync == KW_SYNC_IN && primary->aof_offset <= 0;
    return lacks_proof || !kw_restarted_primary_has_its_data(input, primary) ? LEAD_POSSIBLE : LEAD_NONE;
}

enum lead kw_candidate_lead(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    KW_ASSERT(replica->primary_index >= 0);
    const struct kw_node_info *info = replica->info, *primary = input->nodes[replica->primary_index].info;
    const struct kw_replication_position *recovered = &input->nodes[replica->primary_index].recovered;
    if (primary->loading) return LEAD_POSSIBLE;
    if (info->keys > 0 && kw_restarted_primary_may_be_emptied(primary)) return LEAD_CERTAIN;
    if (info->diverged && !is_blank(info)) return find_lead_of_diverged(input, replica);
    bool member = replica->sync == KW_SYNC_IN;
    enum lead lead = primary->aof_offset < 0 ? find_lead_over_short_file(input, replica) : LEAD_NONE;
    if (lead != LEAD_NONE) return lead;
    if (info->keys > 0 && primary->aof_stale) return LEAD_POSSIBLE;
    if (strcmp(info->replid, primary->replid2) == 0) /* it has loaded a snapshot of the same history */
        return info->offset >= primary->second_offset ? LEAD_CERTAIN : LEAD_NONE;
    bool stale =
        recovered->replid[0] && strcmp(info->replid, recovered->replid) == 0 && info->offset <= recovered->offset;
    if ((stale || primary->aof_offset > 0) && !member) return LEAD_NONE;
    if (kw_witness_is_valid(info)) return !primary->aof_enabled || input->durable ? LEAD_POSSIBLE : LEAD_NONE;
    if (primary->aof_enabled || info->keys == 0) return LEAD_NONE;
    if (!member) return LEAD_POSSIBLE;
    if (info->aof_enabled) return LEAD_CERTAIN;
    if (replica->history != kw_in_sync_history(info->replid)) return LEAD_NONE;
    /* The primary's snapshot predates its promotion, unless the record is out of date. Offsets continue across one. */
    return info->offset >= primary->second_offset ? LEAD_CERTAIN : LEAD_POSSIBLE;
}

/*
 * A member that has restarted has only what it saved. That is enough if its primary has restarted with less. A
 * restarted primary may also have all of its data, so a failover that accepts a loss waives these checks only for a
 * replica that is known to have more, or that the operator has specified.
 */
static const char *check_membership(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    const struct kw_node_info *info = node->info;
    bool restarted = input->nodes[node->primary_index].restarted;
    enum lead lead = restarted ? kw_candidate_lead(input, node) : LEAD_NONE;
    if (accepts_loss(input, node) && (!restarted || lead == LEAD_CERTAIN)) return NULL;
    if (is_forced(input) && strcmp(input->op->to, node->id) == 0) return NULL;
    if (info->diverged) return "its replicas have rejected writes of their primary, and lack them";
    if (lead == LEAD_POSSIBLE && (node->sync != KW_SYNC_IN || !kw_witness_is_valid(info)))
        return "the data of a replica may be newer or older than what the primary has loaded";
    if (node->sync != KW_SYNC_IN) return "it has no in-sync replica, so a failover could lose acknowledged writes";
    if (info->offset + 1 < node->owed_offset)
        return "its replica has fallen behind, and may lack more than 2 seconds of writes";
    if (!kw_witness_is_valid(info)) {
        /* A member that restarts before the rewrite that follows a full sync loads data of any age. */
        bool has_best_file = lead == LEAD_CERTAIN && !info->aof_stale;
        return has_best_file ? NULL : "its in-sync replicas have restarted, and may have lost data";
    }
    /* Repeated takeovers outdate the recorded history. A full sync, perhaps from a foreign node, clears replid2. */
    bool has_continued = info->replid2[strspn(info->replid2, "0")] != '\0';
    if (has_continued && info->order.synced_term && info->order.synced_term == input->nodes[node->primary_index].term)
        return NULL;
    bool same = node->history == kw_in_sync_history(info->replid) || node->history == kw_in_sync_history(info->replid2);
    return same ? NULL : "its replicas have copied another node";
}

const char *kw_candidate_check(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    const struct kw_node_info *info = node->info;
    if (!info || !kw_node_info_is_replica(info) || node->primary_index < 0)
        return "its replicas do not report the replica role";
    if (node->restricted) return "its nodes deny commands that a safe failover needs";
    if (node->needs_module && !kw_node_info_runs_lease(info)) {
        return "its replicas have not loaded the Keyway module and would ignore cross-slot locks (add 'loadmodule' for "
               "keyway.so to their configuration and restart them)";
    }
    if (kw_node_info_has_failed(info, KW_SAFETY_LEASE_FILE) && is_planned(input))
        return "its replicas cannot update their lease files";
    if (info->priority == 0) return "its replicas have replica-priority 0";
    if (info->syncing || info->loading) return "its replicas are still loading data";
    const struct kw_failover_node *primary = &input->nodes[node->primary_index];
    bool abandons_data = is_forced(input) && primary->health != KW_HEALTH_UP && !primary->restarted;
    if (is_blank(info) && !abandons_data) return "its replicas have never been in sync";
    /* The replica of a full cache is always near its limit, on either side. */
    bool too_small = info->maxmemory && info->used_memory - info->maxmemory > info->maxmemory / 4;
    if (too_small && !info->never_evicts && !accepts_loss(input, node))
        return "its replicas exceed their maxmemory and would evict keys if promoted";
    return check_membership(input, node);
}

/*
 * Its history was checked before the promotion, which has shifted its replication IDs. The primary may have served
 * without a member that owes an offset. A process that has never copied a primary has only what it loaded.
 */
bool kw_candidate_may_resume(const struct kw_failover_input *input, const struct kw_failover_node *node) {
    if (!is_abandoned(node)) return false;
    if (is_forced(input) && strcmp(input->op->to, node->id) == 0) return true;
    return !node->owed_offset &&
           (node->info->order.synced_term || kw_restarted_primary_has_its_data(input, node->info));
}

/*
 * The other replicas can follow an older release, but may reject the writes of a newer one. That comes first in a
 * planned failover, which waits for its replica to catch up.
 */
bool kw_candidate_is_better(const struct kw_failover_input *input, const struct kw_failover_node *one,
                            const struct kw_failover_node *than) {
    long newer_by = kw_node_info_release(one->info) - kw_node_info_release(than->info);
    if (!one->info->diverged != !than->info->diverged) return than->info->diverged;
    if (newer_by && is_planned(input)) return newer_by < 0;
    bool covers = kw_witness_covers(one, than);
    if (covers != kw_witness_covers(than, one)) return covers;
    if (one->info->offset != than->info->offset) return one->info->offset > than->info->offset;
    if (newer_by) return newer_by < 0;
    bool other_is_unsaved = kw_node_info_has_failed(than->info, KW_SAFETY_LEASE_FILE);
    if (kw_node_info_has_failed(one->info, KW_SAFETY_LEASE_FILE) != other_is_unsaved) return other_is_unsaved;
    if (one->info->aof_rewriting != than->info->aof_rewriting) return than->info->aof_rewriting;
    return one->info->priority < than->info->priority;
}
