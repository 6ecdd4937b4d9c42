/* Compares a replica with samples of its primary's offset. With a lease, the primary itself judges its members. */
#include "cluster/failover/in_sync.h"

#include <string.h>

#include "base/hash.h"
#include "cluster/proxies/lease.h"

enum {
    CAUGHT_UP_MS = KW_SYNC_LAG_MS / 2, /* less than the lag that removes it, so that a slow replica does not flap */
    STALL_MS = KW_SYNC_LAG_MS * 3 / 4, /* a longer gap between samples is not the replica's fault */
    /* By then, every proxy either has the map or knows that it has lost the service. */
    ANNOUNCE_MS = KW_HEARTBEAT_OVERDUE_MS,
};

uint64_t kw_in_sync_history(const char *replication_id) {
    return kw_fnv1a_text(KW_FNV1A_INIT, replication_id);
}

static bool has_reached(const struct kw_in_sync_input *input, uint64_t at_ms, long long offset) {
    const struct kw_node_info *replica = input->replica;
    return replica && input->replica_ms >= at_ms && kw_node_info_is_replica(replica) &&
           strcmp(replica->link, "up") == 0 && strcmp(replica->replid, input->primary->replid) == 0 &&
           replica->offset >= offset;
}

static void compare_offsets(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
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
static bool needs_extension(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    return input->overdue || (input->owed_offset && input->primary->awaits_replicas &&
                              input->primary_ms >= watch->reached_ms + KW_SYNC_LAG_MS);
}

/* If the extensions do not arrive in time, as with a slow metadata service, the member must go after all. */
static bool may_lag(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->sync != KW_SYNC_IN) return false;
    if (watch->extended_info_ms == input->primary_ms) return true; /* the primary may have failed since */
    if (!input->owed_offset) return input->may_lag_ms > 0;
    bool failed = watch->expired_ms && input->primary_ms >= watch->expired_ms + KW_SYNC_LAG_MS;
    return !failed && input->now_ms - watch->lagging_ms < input->may_lag_ms;
}

static bool is_behind(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->primary->lease == KW_LEASE_OFF) return input->primary_ms - watch->target_ms >= KW_SYNC_LAG_MS;
    return (needs_extension(watch, input) && !may_lag(watch, input)) ||
           (input->unlinked_ms && input->primary_ms >= input->unlinked_ms + KW_SYNC_LAG_MS &&
            input->replica_ms >= input->unlinked_ms + KW_SYNC_LAG_MS);
}

/*
 * After a full sync, the append-only file has the earlier data until it is rewritten. A replica that restarts before
 * then must not pass for a complete copy. The module notes that in its lease file, so such a replica need not wait.
 */
static bool would_notice_an_old_file(const struct kw_node_info *replica) {
    if (!replica || kw_node_info_has_failed(replica, KW_SAFETY_LEASE_FILE)) return false;
    return replica->lease == KW_LEASE_HELD || (!replica->aof_rewriting && !replica->aof_stale);
}

/*
 * Returns true if a joining replica has every step of a transaction that did not wait for it. Without this rule, a
 * proxy with the previous map could commit a step on the primary alone. The primary then fails, the replica is promoted
 * without that step, and the transaction is torn.
 *
 * A shard's only replica need not wait for the map to reach the proxies. A proxy that knows of no member asks the
 * primary after each step whether its lease has one (proxy/txn/replication.c).
 */
static bool has_every_transaction(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (watch->reached_ms >= watch->since_ms + ANNOUNCE_MS) return true;
    bool is_known_pair = input->paired_ms && watch->reached_ms >= input->paired_ms + ANNOUNCE_MS;
    return is_known_pair && watch->guarding_ms && watch->reached_ms > watch->guarding_ms;
}

/* A grant from this leader has voided any delayed one that omits the replica. */
static void track_lease(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    bool guards_lease = input->granted_ms >= watch->since_ms && input->confirmed;
    if (!guards_lease) {
        watch->guarding_ms = 0;
    } else if (!watch->guarding_ms) {
        watch->guarding_ms = input->primary_ms;
    }
}

static enum kw_sync next_sync(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->replica && input->replica->diverged) return KW_SYNC_OUT;
    /* Its promotion would mix the primaries, and a migration from Redis to Valkey can lose keys. */
    if (input->replica && kw_node_info_products_differ(input->replica, input->primary)) return KW_SYNC_OUT;
    bool caught_up = watch->reached_ms >= watch->since_ms && input->now_ms - watch->reached_ms < CAUGHT_UP_MS;
    bool is_ready = caught_up && would_notice_an_old_file(input->replica);
    if (input->sync == KW_SYNC_OUT) {
        bool can_promise = !input->leased || (input->replica && input->replica->lease == KW_LEASE_HELD);
        return is_ready && can_promise ? KW_SYNC_JOINING : KW_SYNC_OUT;
    }
    if (is_behind(watch, input)) return KW_SYNC_OUT;
    bool guards_lease = !input->leased || watch->guarding_ms;
    return is_ready && guards_lease && has_every_transaction(watch, input) ? KW_SYNC_IN : input->sync;
}

/* A transaction waits for the primary's current offset. If none waits, the member may lack the last PINGs. */
static long long offset_to_owe(const struct kw_in_sync_input *input, bool covers) {
    long long offset = kw_write_history_offset_at(input->writes, input->primary_ms);
    if (covers || offset < 0) offset = input->primary->offset;
    return offset < input->owed_offset ? input->owed_offset : offset + 1;
}

long long kw_in_sync_owed_after_exit(const struct kw_in_sync_watch *watch, const struct kw_write_history *writes,
                                     long long owed_offset, uint64_t exited_ms) {
    if (!watch->lagging_ms || watch->may_cover) return owed_offset;
    long long offset = kw_write_history_offset_at(writes, exited_ms - KW_SYNC_LOSS_S * 1000ULL);
    return offset >= 0 && offset < owed_offset ? offset + 1 : owed_offset;
}

struct kw_in_sync_place kw_in_sync_next(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (watch->sync != input->sync) *watch = (struct kw_in_sync_watch){.sync = input->sync, .since_ms = input->now_ms};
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
    track_lease(watch, input);
    struct kw_in_sync_place place = {.sync = next_sync(watch, input)};
    if (place.sync != KW_SYNC_IN || input->sync != KW_SYNC_IN) return place;
    place.extends = needs_extension(watch, input) && watch->extended_info_ms != input->primary_ms;
    if (place.extends) {
        place.covers = input->primary->awaits_replicas;
        watch->may_cover |= place.covers;
        watch->extended_ms = input->now_ms;
        watch->extended_info_ms = input->primary_ms;
        place.owed_offset = offset_to_owe(input, place.covers);
    } else if (watch->reached_ms < watch->extended_ms + KW_SYNC_EXTENSION_MS) {
        place.owed_offset = input->owed_offset;
    }
    return place;
}

/* Such a replica may lack transactions, which a member never does. So the limit must be above that of a member. */
bool kw_in_sync_allows_loss(long long max_loss_s, long long behind_ms) {
    if (max_loss_s <= KW_SYNC_LOSS_S) return max_loss_s < 0;
    return behind_ms >= 0 && behind_ms + KW_SYNC_LAG_MS <= max_loss_s * 1000;
}
