/*
 * Finds out whether a replica is ahead of its restarted primary. The node that does not become the primary copies the
 * other one, so a wrong answer in either direction destroys the newer data.
 *
 * Offsets alone cannot decide that. A snapshot stores its replication ID and offset, but an append-only file stores
 * neither. For such a file, the evidence is the module's record of its size (module/lease/aof.c), and the sizes that
 * the failure detector has seen.
 */
#include "cluster/failover/lead.h"

#include <string.h>

#include "cluster/failover/candidate.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/internal.h"
#include "cluster/failover/restarted_primary.h"
#include "cluster/failover/witness.h"

/*
 * A member confirms a transaction, and then rejects another write. A power failure now costs the primary that
 * transaction. Each copy lacks something, so an operator must choose. Once the replica has left the set, the primary is
 * the only in-sync copy, and needs no more proof than with any other replica.
 */
static enum kw_lead lead_of_diverged(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                                     const struct kw_node_info *primary) {
    if (is_member(replica) && !has_complete_file(primary)) return KW_LEAD_POSSIBLE;
    if (!kw_restarted_primary_has_its_file(input, primary)) return KW_LEAD_POSSIBLE;
    return KW_LEAD_NONE;
}

static bool is_ahead_of_file(const struct kw_node_info *replica, const struct kw_node_info *primary) {
    if (primary->aof_stale) return false; /* the offset of such a file is unknown */
    if (kw_witness_is_valid(replica)) return replica->offset > file_offset(primary);
    return file_offset(replica) > file_offset(primary);
}

/* The primary is known to have lost confirmed writes. KW_LEAD_NONE leaves the decision to the other evidence. */
static enum kw_lead lead_over_short_file(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                                         const struct kw_node_info *primary) {
    KW_ASSERT(has_short_file(primary));
    const struct kw_node_info *info = replica->info;
    bool is_ahead = is_ahead_of_file(info, primary);

    if (!is_member(replica)) {
        bool may_have_durable_writes = input->durable && has_complete_file(info);
        if (is_ahead || may_have_durable_writes) return KW_LEAD_POSSIBLE;
        return KW_LEAD_NONE;
    }
    if (kw_witness_is_valid(info)) return KW_LEAD_CERTAIN;

    /* The member has restarted too. */
    if (!has_complete_file(info) && !is_ahead) return KW_LEAD_NONE;

    /* An operator may have removed a FLUSHALL from the primary's file. Promoting the member would undo that repair. */
    if (info->keys == 0 && primary->keys > 0) return KW_LEAD_POSSIBLE;
    return KW_LEAD_CERTAIN;
}

/* A primary that has loaded a snapshot reports its history as replid2, and the first offset that it lacks. */
static bool is_ahead_of_snapshot(const struct kw_node_info *replica, const struct kw_node_info *primary) {
    return replica->offset >= primary->second_offset;
}

/* Returns true if the primary's append-only file is known to have every write that the replica has confirmed. */
static bool file_covers(const struct kw_failover_node *primary, const struct kw_node_info *replica) {
    if (has_complete_file(primary->info)) return true;

    const struct kw_replication_position *recovered = &primary->recovered;
    if (!recovered->replid[0]) return false;
    return strcmp(replica->replid, recovered->replid) == 0 && replica->offset <= recovered->offset;
}

/* The replica has kept running, but its offset cannot be compared with the primary's data. */
static enum kw_lead lead_of_running(const struct kw_failover_input *input, const struct kw_failover_node *replica,
                                    const struct kw_node_info *primary) {
    if (!primary->aof_enabled) return KW_LEAD_POSSIBLE;

    /* Any replica can confirm a durable write, and a power failure can then cut that write off the primary's file. */
    if (input->durable) return KW_LEAD_POSSIBLE;

    /*
     * By default, the same goes for a member. It usually replaces the primary anyway. But if failover is paused, or the
     * member cannot be promoted, the primary would serve, and the member would discard the write.
     */
    if (!is_member(replica) || !kw_in_sync_is_lossless(input->max_loss_s)) return KW_LEAD_NONE;
    return file_covers(primary_of(input, replica), replica->info) ? KW_LEAD_NONE : KW_LEAD_POSSIBLE;
}

/* Both nodes have restarted. An append-only file counts as newer than a snapshot. */
static enum kw_lead lead_of_restarted(const struct kw_failover_node *replica, const struct kw_node_info *primary) {
    const struct kw_node_info *info = replica->info;
    if (primary->aof_enabled || info->keys == 0) return KW_LEAD_NONE;
    if (!is_member(replica)) return KW_LEAD_POSSIBLE;
    if (info->aof_enabled) return KW_LEAD_CERTAIN;
    if (replica->history != kw_in_sync_history(info->replid)) return KW_LEAD_NONE;

    /*
     * Only the member's snapshot has the recorded history, so the primary saved its own before it was promoted. Offsets
     * continue across a promotion, so the member should have the higher one. If not, the record may be out of date.
     */
    return is_ahead_of_snapshot(info, primary) ? KW_LEAD_CERTAIN : KW_LEAD_POSSIBLE;
}

enum kw_lead kw_lead_find(const struct kw_failover_input *input, const struct kw_failover_node *replica) {
    const struct kw_node_info *info = replica->info;
    const struct kw_node_info *primary = primary_of(input, replica)->info;
    bool has_keys = info->keys > 0;
    if (primary->loading) return KW_LEAD_POSSIBLE;

    /* First come the cases in which one of the copies is damaged. */
    if (has_keys && kw_restarted_primary_may_be_emptied(primary)) return KW_LEAD_CERTAIN;
    if (info->diverged && !kw_candidate_is_blank(info)) return lead_of_diverged(input, replica, primary);
    if (has_short_file(primary)) {
        enum kw_lead lead = lead_over_short_file(input, replica, primary);
        if (lead != KW_LEAD_NONE) return lead;
    }
    if (has_keys && primary->aof_stale) return KW_LEAD_POSSIBLE;

    /* Then come those in which the position of the primary's data is known. */
    bool shares_snapshot_history = strcmp(info->replid, primary->replid2) == 0;
    if (shares_snapshot_history) return is_ahead_of_snapshot(info, primary) ? KW_LEAD_CERTAIN : KW_LEAD_NONE;
    if (!is_member(replica) && file_covers(primary_of(input, replica), info)) return KW_LEAD_NONE;

    if (kw_witness_is_valid(info)) return lead_of_running(input, replica, primary);
    return lead_of_restarted(replica, primary);
}
