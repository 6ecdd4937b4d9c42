/*
 * Handles a replica that has rejected a command of its primary, for example one that only a newer release has. The
 * server skips that command and its whole transaction, and still acknowledges the offset. Only a counter in INFO shows
 * the loss.
 *
 * The module reads that counter before each acknowledgment leaves the process. If it has risen, the replica:
 *
 * 1. Records in its lease file that it has diverged, and reports that in INFO, so that it is not promoted
 *    automatically.
 * 2. Leaves its primary's replication history and disconnects. It thus confirms no further write to WAIT or to the
 *    lease, and only a full synchronization can reconnect it.
 * 3. Copies the primary again, which ends the divergence. It keeps its data instead while the primary runs a newer
 *    release, because a server deletes its keys before it finds out that it cannot read a snapshot.
 *
 * 'propagation-error-behavior panic-on-replicas' would also prevent the acknowledgment, but it crashes the replica, and
 * the restart then deletes its keys in the same way.
 */
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lease/stop_serving.h"
#include "module/server/calls.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"

/* A lasting cause, such as a renamed command, must not keep the primary busy with full synchronizations. */
static const uint64_t REPAIR_INTERVAL_US = 5ULL * 60 * 1000 * 1000;

bool kw_script_is_demoted;

static bool was_fenced;        /* when the running script began */
static bool has_own_writes;    /* a script may have left writes that no other node has */
static long long known_errors; /* the last value of the counter, which CONFIG RESETSTAT lowers */
static bool has_left;          /* this process has left the history since it diverged */
static bool is_copying;        /* the current load is a full synchronization */
static bool is_replaying;      /* Valkey loads its own file, and may reject the records of old slot imports */
static uint64_t next_repair_us;

/* Returns true if the counter has changed to a value other than 0 since the last call. */
static bool has_new_errors(void) {
    long long errors = kw_info_rejected_replication();
    bool changed = errors > 0 && errors != known_errors;
    known_errors = errors;
    return changed;
}

bool kw_divergence_check(void) {
    if (!kw_node_own_id()[0]) return false;
    if (has_new_errors() && !is_replaying && kw_node_primary_id()[0] && !kw_lease_file->is_diverged) {
        rm.Log(kw_context, "warning",
               "This replica has rejected a write of its primary. It confirms no writes and is not promoted "
               "automatically until a full synchronization. If the primary runs a newer release, upgrade this node.");
        kw_lease_file_save_diverged(true);
    }
    return kw_node_primary_id()[0] && kw_lease_file->is_diverged;
}

void kw_divergence_on_replconf(rm_command *replconf) {
    if (kw_replication_is_ack_request(replconf) && kw_divergence_check()) kw_replication_ignore_ack_request(replconf);
}

/* A script has served no write if the node is paused, as in a planned failover, or was fenced, as for rejoin.lua. */
void kw_divergence_on_role_change(bool was_primary) {
    if (kw_server_is_in_script() && !rm.AvoidReplicaTraffic())
        kw_script_is_demoted = kw_server_is_replica() && (kw_script_is_demoted || (was_primary && !was_fenced));
    has_own_writes &= kw_server_is_replica();
}

/*
 * A server replicates a script's writes when the script ends, and only if it is still a primary. Otherwise, its offset
 * omits them, and a partial resynchronization in either direction would leave the nodes with different data.
 */
void kw_divergence_between_scripts(void) {
    was_fenced = kw_fenced;
    if (!kw_script_is_demoted) return;
    kw_script_is_demoted = false;
    has_own_writes = kw_server_is_replica();
    kw_replication_change_history();
}

/* The cluster's timer makes the node replicate again. After a forced promotion, its data is the shard's data. */
void kw_divergence_tick(void) {
    if (has_own_writes && kw_lease->replica) kw_lease_leave_history(); /* its link still has the former ID */
    if (!kw_divergence_check()) {
        if (kw_lease_file->is_diverged) kw_lease_file_save_diverged(false);
        has_left = false;
        return;
    }
    if (has_left || !kw_server_is_replica()) return;
    kw_lease_leave_history();
    has_left = !kw_server_is_replica();
}

void kw_divergence_on_loading(uint64_t phase) {
    if (phase == RM_LOADING_ENDED && is_copying) {
        (void)has_new_errors(); /* they concern the data that was replaced */
        if (kw_lease_file->is_diverged) next_repair_us = kw_server_clock_us() + REPAIR_INTERVAL_US;
        if (kw_lease_file->is_diverged) kw_lease_file_save_diverged(false);
        has_left = has_own_writes = false;
    }
    if (is_replaying) (void)has_new_errors();
    is_replaying = phase == RM_LOADING_FROM_AOF && kw_info_is_valkey();
    is_copying = phase == RM_LOADING_FROM_PRIMARY;
}

/* Returns the major and minor version as one number. */
static int own_release(void) {
    return rm.GetServerVersion() >> 8;
}

int kw_divergence_newest_source(void) {
    return kw_server_clock_us() < next_repair_us ? 0 : own_release();
}

bool kw_divergence_may_copy(kw_text newest_source) {
    uint64_t newest;
    return kw_text_to_number(newest_source, UINT16_MAX, &newest) && (int)newest >= own_release();
}
