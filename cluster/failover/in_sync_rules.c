/* Judges from replication offsets which writes a replica has, as a member of the in-sync set or as a witness. */
#include "cluster/failover/in_sync_rules.h"

#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "cluster/failover/witness.h"
#include "cluster/proxies/lease.h"

/* ---- the in-sync set ---- */

/* Compares a replica with samples of its primary's offset. With a lease, the primary itself judges its members. */

enum {
    CAUGHT_UP_MS = KW_SYNC_LAG_MS / 2, /* less than the lag that removes it, so that a slow replica does not flap */
    SAMPLE_MS = KW_SYNC_LOSS_S * 1000 / (KW_SYNC_SAMPLES - 2),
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

/* Transactions wait for each extension, so they must not have to wait until the member is overdue again. */
static bool needs_extension(const struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    return input->overdue || (input->owed_offset && input->primary->awaits_replicas &&
                              input->primary_ms >= watch->reached_ms + KW_SYNC_LAG_MS);
}

/* If the extensions do not arrive in time, as with a slow metadata service, the member must go after all. */
static bool may_lag(const struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (input->sync != KW_SYNC_IN) return false;
    if (watch->extended_info_ms == input->primary_ms) return true; /* the primary may have failed since */
    if (!input->owed_offset) return input->may_lag_ms > 0;
    bool failed = watch->expired_ms && input->primary_ms >= watch->expired_ms + KW_SYNC_LAG_MS;
    return !failed && input->now_ms - watch->lagging_ms < input->may_lag_ms;
}

static bool is_behind(const struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (input->primary->lease == KW_LEASE_OFF) return input->primary_ms - watch->target_ms >= KW_SYNC_LAG_MS;
    return (needs_extension(watch, input) && !may_lag(watch, input)) ||
           (input->unlinked_ms && input->primary_ms >= input->unlinked_ms + KW_SYNC_LAG_MS &&
            input->replica_ms >= input->unlinked_ms + KW_SYNC_LAG_MS);
}

static enum kw_sync next_sync(const struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (input->replica && input->replica->diverged) return KW_SYNC_OUT;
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

static void add_sample(struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (input->primary_ms < watch->samples[0].at_ms + SAMPLE_MS) return;
    memmove(watch->samples + 1, watch->samples, sizeof(watch->samples) - sizeof(watch->samples[0]));
    watch->samples[0].at_ms = input->primary_ms;
    watch->samples[0].offset = input->primary->offset;
}

long long kw_sync_owed_after_exit(const struct kw_sync_watch *watch, long long owed_offset, uint64_t exited_ms) {
    for (unsigned i = 0; i < KW_SYNC_SAMPLES && watch->lagging_ms && !watch->may_cover; i++) {
        bool suffices = watch->samples[i].at_ms && watch->samples[i].at_ms + KW_SYNC_LOSS_S * 1000ULL >= exited_ms;
        if (suffices && watch->samples[i].offset < owed_offset) owed_offset = watch->samples[i].offset + 1;
    }
    return owed_offset;
}

struct kw_sync_place kw_sync_next(struct kw_sync_watch *watch, const struct kw_sync_input *input) {
    if (watch->sync != input->sync) *watch = (struct kw_sync_watch){.sync = input->sync, .since_ms = input->now_ms};
    if (!input->owed_offset) {
        if (watch->lagging_ms) watch->may_cover = false; /* it has caught up with every extension */
        watch->lagging_ms = 0;
    } else if (!watch->lagging_ms) {
        watch->may_cover |= !watch->extended_ms;
        watch->lagging_ms = watch->extended_ms = input->now_ms; /* an earlier leader may have just extended the lease */
    }
    if (!input->owed_offset || input->primary->lease != KW_LEASE_EXPIRED) {
        watch->expired_ms = 0;
    } else if (!watch->expired_ms || input->primary_ms - watch->primary_ms >= STALL_MS) {
        watch->expired_ms = input->primary_ms; /* the primary's own stall is no fault of the extensions */
    }
    compare_offsets(watch, input);
    add_sample(watch, input);
    struct kw_sync_place place = {.sync = next_sync(watch, input)};
    if (place.sync != KW_SYNC_IN || input->sync != KW_SYNC_IN) return place;
    place.extends = needs_extension(watch, input) && watch->extended_info_ms != input->primary_ms;
    if (place.extends) {
        place.covers = input->primary->awaits_replicas;
        watch->may_cover |= place.covers;
        watch->extended_ms = input->now_ms;
        watch->extended_info_ms = input->primary_ms;
        place.owed_offset =
            input->primary->offset < input->owed_offset ? input->owed_offset : input->primary->offset + 1;
    } else if (watch->reached_ms < watch->extended_ms + KW_SYNC_EXTENSION_MS) {
        place.owed_offset = input->owed_offset;
    }
    return place;
}

/* ---- witnesses ---- */

/* Offsets are comparable only within one history, identified by a replication ID. */

static bool is_replica_of(const struct kw_failover_input *input, unsigned index, unsigned primary) {
    return index != primary && input->nodes[index].primary_index == (int)primary;
}

/* Unreachable replicas count toward n, because they may have confirmed writes before they failed. */
static unsigned quorum_size(const struct kw_failover_input *input, unsigned primary) {
    unsigned replicas = 0;
    for (unsigned i = 0; i < input->count; i++) replicas += is_replica_of(input, i, primary);
    return replicas > input->durable ? replicas - input->durable + 1 : 1;
}

bool kw_witness_is_valid(const struct kw_node_info *replica) {
    if (!kw_node_info_is_replica(replica) || replica->syncing || replica->loading) return false;
    return strcmp(replica->link, "up") == 0 || replica->link_down_s >= 0;
}

/* Returns true for a member that has restarted, and knows which offset its append-only file reaches. */
static bool has_reloaded(const struct kw_failover_node *node) {
    return node->sync == KW_SYNC_IN && llabs(node->info->aof_offset) > 1;
}

static long long offset_of(const struct kw_failover_node *node) {
    return has_reloaded(node) ? llabs(node->info->aof_offset) : node->info->offset;
}

/* A power failure can falsify what a restarted member reports, so it counts only if the primary has lost writes. */
static bool is_witness(const struct kw_failover_node *node, const struct kw_failover_node *primary) {
    return kw_witness_is_valid(node->info) ||
           (primary->restarted && primary->info->aof_offset < 0 && has_reloaded(node));
}

bool kw_witness_covers(const struct kw_failover_node *one, const struct kw_failover_node *other) {
    if (one->sync == other->sync && (has_reloaded(one) || has_reloaded(other)))
        return offset_of(one) >= offset_of(other); /* the members share a history */
    if (strcmp(one->info->replid, other->info->replid) == 0) return one->info->offset >= other->info->offset;
    /* A replica that is still in an earlier history has confirmed nothing to this primary, whatever its offset. */
    if (strcmp(one->info->replid2, other->info->replid) == 0) return true;
    if (strcmp(other->info->replid2, one->info->replid) == 0) return false;
    return one->sync == KW_SYNC_IN && one->history == kw_sync_history(one->info->replid);
}

/* A member with a short file may have confirmed writes that only the primary's file still has. */
static bool may_be_behind_primary(const struct kw_failover_node *candidate, const struct kw_failover_node *witness,
                                  const struct kw_failover_node *primary) {
    return !kw_witness_is_valid(witness->info) && witness->info->aof_offset < 0 && !primary->info->aof_stale &&
           offset_of(candidate) <= -primary->info->aof_offset;
}

bool kw_witness_has_quorum(const struct kw_failover_input *input, unsigned primary, unsigned candidate,
                           uint64_t since_ms) {
    KW_ASSERT(primary < input->count && candidate < input->count);
    unsigned covered = 0;
    if (!is_witness(&input->nodes[candidate], &input->nodes[primary])) return false;
    for (unsigned i = 0; i < input->count; i++) {
        const struct kw_failover_node *node = &input->nodes[i];
        if (!is_replica_of(input, i, primary) || !node->info || node->info_ms < since_ms) continue;
        covered += is_witness(node, &input->nodes[primary]) && kw_witness_covers(&input->nodes[candidate], node) &&
                   !may_be_behind_primary(&input->nodes[candidate], node, &input->nodes[primary]);
    }
    return covered >= quorum_size(input, primary);
}
