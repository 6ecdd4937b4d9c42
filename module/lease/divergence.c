/*
 * Handles a replica that has rejected a command of its primary, for example one that only a newer release has. The
 * server skips that command and its whole transaction, and still acknowledges the offset. Only a counter in INFO shows
 * the loss.
 *
 * The module reads that counter before each acknowledgment leaves the process. If it has risen, the replica:
 *
 * 1. Records in its lease file that it has diverged, and reports that in INFO, so that it is not promoted
 * automatically.
 * 2. Leaves its primary's replication history and disconnects. It thus confirms no further write to WAIT or to the
 *    lease, and only a full synchronization can reconnect it.
 * 3. Copies the primary again, which ends the divergence. It keeps its data instead while the primary runs a newer
 *    release, because a server deletes its keys before it finds out that it cannot read a snapshot.
 *
 * 'propagation-error-behavior panic-on-replicas' would also prevent the acknowledgment, but it crashes the replica, and
 * the restart then deletes its keys in the same way.
 */
#include <stdlib.h>

#include "module/module.h"

/* A lasting cause, such as a renamed command, must not keep the primary busy with full synchronizations. */
static const uint64_t REPAIR_INTERVAL_US = 5ULL * 60 * 1000 * 1000;

static long long known_errors; /* the last value of the counter, which CONFIG RESETSTAT lowers */
static bool has_left;          /* this process has left the history since it diverged */
static bool is_copying;        /* the current load is a full synchronization */
static uint64_t next_repair_us;

/* Returns true if the counter has changed to a value other than 0 since the last call. */
static bool has_new_errors(void) {
    rm_info *info = rm.GetServerInfo(NULL, "stats");
    const char *text = rm.ServerInfoGetFieldC(info, "unexpected_error_replies");
    long long errors = text ? strtoll(text, NULL, 10) : 0;
    rm.FreeServerInfo(NULL, info);
    bool changed = errors > 0 && errors != known_errors;
    known_errors = errors;
    return changed;
}

bool kw_divergence_check(void) {
    if (!kw_own_id.bytes[0]) return false;
    if (has_new_errors() && kw_primary_id.bytes[0] && !kw_fence_is_diverged()) {
        rm.Log(kw_context, "warning",
               "This replica has rejected a write of its primary. It confirms no writes and is not promoted "
               "automatically until a full synchronization. If the primary runs a newer release, upgrade this node.");
        kw_fence_save_diverged(true);
    }
    return kw_primary_id.bytes[0] && kw_fence_is_diverged();
}

/* A replica ignores an ACK that it receives. */
void kw_divergence_on_replconf(rm_command *replconf) {
    if (rm.CommandFilterArgsCount(replconf) < 2) return;
    if (kw_text_is(kw_text_of(rm.CommandFilterArgGet(replconf, 1)), "getack") && kw_divergence_check())
        rm.CommandFilterArgReplace(replconf, 1, rm.CreateString(NULL, "ack", 3));
}

/* The cluster's timer makes the node replicate again. After a forced promotion, its data is the shard's data. */
void kw_divergence_tick(void) {
    if (!kw_divergence_check()) {
        if (kw_fence_is_diverged()) kw_fence_save_diverged(false);
        has_left = false;
        return;
    }
    kw_identity_invalidate(); /* kw_divergence_newest_source() depends on the time */
    if (has_left || !(rm.GetContextFlags(kw_context) & RM_IS_REPLICA)) return;
    kw_lease_leave_history();
    has_left = !(rm.GetContextFlags(kw_context) & RM_IS_REPLICA);
    if (!has_left) rm.Log(kw_context, "warning", "Cannot stop replicating. Do not rename the PSYNC command.");
}

void kw_divergence_on_loading(uint64_t phase) {
    if (phase == RM_LOADING_ENDED && is_copying) {
        (void)has_new_errors(); /* they concern the data that was replaced */
        if (kw_fence_is_diverged()) next_repair_us = rm.MonotonicMicroseconds() + REPAIR_INTERVAL_US;
        if (kw_fence_is_diverged()) kw_fence_save_diverged(false);
        has_left = false;
        kw_identity_invalidate();
    }
    is_copying = phase == RM_LOADING_FROM_PRIMARY;
}

/* Returns the major and minor version as one number. */
static int own_release(void) {
    return rm.GetServerVersion() >> 8;
}

int kw_divergence_newest_source(void) {
    return rm.MonotonicMicroseconds() < next_repair_us ? 0 : own_release();
}

bool kw_divergence_may_copy(kw_text newest_source) {
    uint64_t newest;
    return kw_text_to_number(newest_source, UINT16_MAX, &newest) && (int)newest >= own_release();
}
