/* Compares a replica with samples of its primary's offset. With a lease, the primary itself judges its members. */
#include "cluster/failover/in_sync.h"

#include <string.h>

#include "base/hash.h"
#include "cluster/topology/lease.h"

enum {
    CAUGHT_UP_MS = KW_SYNC_LAG_MS / 2, /* less than the lag that removes it, so that a slow replica does not flap */
    STALL_MS = KW_SYNC_LAG_MS * 3 / 4, /* a longer gap between samples is not the replica's fault */
    /* By then, every proxy either has the map or knows that it has lost the service. */
    ANNOUNCE_MS = KW_HEARTBEAT_OVERDUE_MS,
};

uint64_t kw_sync_history(const char *replication_id) {
    return kw_fnv1a_text(KW_FNV1A_INIT, replication_id);
}

static bool has_reached(const struct kw_sync_input *input, uint64_t at_ms, long long offset) {
    const struct kw_node_info *replica = input->replica;
    return replica && input->replica_ms >= at_ms && kw_node_info_is_replica(replica) &&
           strcmp(replica->link, "up") == 0 && strcmp(replica->replid, input->primary->replid) == 0 &&
           replica->offset >= offset;
}

static void compare_offsets(struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    bool abandoned = input->sync == KW_SYNC_OUT && input->primary_ms - watch->target_ms >= CAUGHT_UP_MS;
    if (watch->target_ms && has_reached(input, watch->target_ms, watch->target_offset)) {
        watch->reached_ms = watch->target_ms;
        watch->target_ms = 0;
    }
    if (!watch->target_ms || abandoned || input->primary_ms - watch->primary_ms >= STALL_MS) {
        watch->target_ms = input->primary_ms;
        watch->target_offset = input->primary->offset;
    }
    if (has_reached(input, input->primary_ms, input->primary->offset)) watch->reached_ms = input->primary_ms;
    watch->primary_ms = input->primary_ms;
}

static bool is_behind(const struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (input->primary->lease == KW_LEASE_OFF) return input->primary_ms - watch->target_ms >= KW_SYNC_LAG_MS;
    return input->overdue || (input->unlinked_ms && input->primary_ms >= input->unlinked_ms + KW_SYNC_LAG_MS &&
                              input->replica_ms >= input->unlinked_ms + KW_SYNC_LAG_MS);
}

enum kw_sync kw_sync_next(struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (watch->sync != input->sync) *watch = (struct kw_sync_watch){.sync = input->sync, .since_ms = input->now_ms};
    compare_offsets(watch, input);
    bool caught_up = watch->reached_ms >= watch->since_ms && input->now_ms - watch->reached_ms < CAUGHT_UP_MS;
    if (input->sync == KW_SYNC_OUT) {
        bool can_promise = !input->leased || (input->replica && input->replica->lease == KW_LEASE_HELD);
        /* After a full sync, the append-only file has the earlier data until it is rewritten. */
        bool has_saved = input->replica && !input->replica->aof_rewriting && !input->replica->aof_stale;
        return caught_up && can_promise && has_saved ? KW_SYNC_JOINING : KW_SYNC_OUT;
    }
    if (is_behind(watch, input)) return KW_SYNC_OUT;
    /* A grant from this leader has voided any delayed one that omits the replica. */
    bool guards_lease = !input->leased || (input->granted_ms >= watch->since_ms && input->confirmed);
    bool announced = watch->reached_ms >= watch->since_ms + ANNOUNCE_MS;
    return caught_up && guards_lease && announced ? KW_SYNC_IN : input->sync;
}
