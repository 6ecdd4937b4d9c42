/*
 * Moves a replica between the places OUT, JOINING and IN. in_sync.h explains what they guarantee.
 *
 *   OUT to JOINING  It has caught up. From now on, writes and the primary's lease start to wait for it.
 *   JOINING to IN   The lease depends on it, and it has every write that did not wait for it.
 *   IN to JOINING   It joined while its primary had no lease, and that primary is now getting one.
 *   back to OUT     It has exited or lags while its primary runs, has rejected a write, or runs another product.
 *
 * Under load, a replica never has its primary's current offset. So the leader takes one sample of that offset as a
 * target, and measures how long the replica needs to reach it. With a lease, the primary itself judges its members.
 */
#include "cluster/failover/in_sync.h"

#include <string.h>
#include <sys/param.h>

#include "base/hash.h"
#include "base/safety_times.h"
#include "cluster/failover/witness.h"

enum {
    CAUGHT_UP_MS = KW_SYNC_LAG_MS / 2, /* less than the lag that removes it, so that a slow replica does not flap */
    STALL_MS = KW_SYNC_LAG_MS * 3 / 4, /* a longer gap between samples is not the replica's fault */
    OUTLIVED_MS = 50, /* a primary that responds this long after its member's exit has not failed together with it */
};

uint64_t kw_in_sync_history(const char *replication_id) {
    return kw_fnv1a_text(KW_FNV1A_INIT, replication_id);
}

/* ---- observations */

static bool is_linked(const struct kw_in_sync_input *input) {
    const struct kw_node_info *replica = input->replica;
    if (!replica || !kw_node_info_is_replica(replica)) return false;
    return strcmp(replica->link, "up") == 0 && strcmp(replica->replid, input->primary->replid) == 0;
}

/* Returns true if the replica has reached an offset that its primary reported at `at_ms`. */
static bool has_reached(const struct kw_in_sync_input *input, uint64_t at_ms, long long offset) {
    return is_linked(input) && input->replica_ms >= at_ms && input->replica->offset >= offset;
}

static void track_link(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!is_linked(input)) {
        watch->linked_ms = 0;
    } else if (!watch->linked_ms) {
        watch->linked_ms = input->replica_ms;
    }
}

/* Returns true if the primary or this leader has stalled since the previous sample. */
static bool follows_stall(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    return input->primary_ms - watch->primary_ms >= STALL_MS;
}

/* Notes since when the member has owed an offset. */
static void track_lag(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!input->owed_offset) {
        if (watch->lagging_ms) watch->may_cover = false; /* it has caught up with every extension */
        watch->lagging_ms = 0;
        return;
    }
    if (watch->lagging_ms) return;

    /* An earlier leader may have just extended the lease, and may have covered writes. */
    bool is_inherited = !watch->extended_ms;
    if (is_inherited) watch->may_cover = true;
    watch->lagging_ms = input->now_ms;
    watch->extended_ms = input->now_ms;
}

/* Notes since when the primary has had no lease despite the extensions. Its own stall is not their fault. */
static void track_expiry(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    bool has_expired = input->owed_offset && input->primary->lease == KW_LEASE_EXPIRED;
    if (!has_expired) {
        watch->expired_ms = 0;
    } else if (!watch->expired_ms || follows_stall(watch, input)) {
        watch->expired_ms = input->primary_ms;
    }
}

static bool needs_new_target(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!watch->target_ms) return true;
    if (follows_stall(watch, input)) return true;

    /* An old target shows how far a member lags. It is of no use to a replica that must reach a recent one to join. */
    return input->sync == KW_SYNC_OUT && input->primary_ms - watch->target_ms >= CAUGHT_UP_MS;
}

static void track_offsets(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (watch->target_ms && has_reached(input, watch->target_ms, watch->target_offset)) {
        watch->reached_ms = watch->target_ms;
        watch->target_ms = 0;
    }
    if (needs_new_target(watch, input)) {
        watch->target_ms = input->primary_ms;
        watch->target_offset = input->primary->offset;
    }

    if (has_reached(input, input->primary_ms, input->primary->offset)) watch->reached_ms = input->primary_ms;
    watch->primary_ms = input->primary_ms;
}

/*
 * Notes since when the primary's lease has depended on the replica. Only a grant that this leader has sent since the
 * replica took its place counts. That voids any delayed grant, which could otherwise drop the replica from the lease.
 */
static void track_lease(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    bool guards_lease = input->granted_ms >= watch->since_ms && input->confirmed;
    if (!guards_lease) {
        watch->guarding_ms = 0;
    } else if (!watch->guarding_ms) {
        watch->guarding_ms = input->primary_ms;
    }
}

/* A new leader starts with the reports that it has read as a follower. They may predate the replica's place. */
static bool is_current(const struct kw_in_sync_watch *watch, uint64_t report_ms) {
    return report_ms >= watch->since_ms;
}

/* Returns true if the replica cannot confirm a write before a restart or a full synchronization has finished. */
static bool is_lost(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->has_exited) return true;
    if (!input->replica || !is_current(watch, input->replica_ms)) return false;

    /* A former primary joins before its first link is up, and looks like a restarted replica until then. */
    if (input->sync == KW_SYNC_JOINING) return input->replica->syncing || input->replica->loading;
    return !kw_witness_is_valid(input->replica);
}

static void track_loss(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->sync == KW_SYNC_OUT || !is_lost(watch, input)) {
        watch->lost_ms = 0;
    } else if (!watch->lost_ms) {
        watch->lost_ms = input->now_ms;
    }
}

/* ---- leaving the set */

static bool needs_extension(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->overdue) return true;

    /* Writes wait for each extension, so they must not have to wait until the member is overdue again. */
    bool holds_up_writes = input->owed_offset && input->primary->awaits_replicas;
    return holds_up_writes && input->primary_ms >= watch->reached_ms + KW_SYNC_LAG_MS;
}

/* Returns true if the leader extends the lease for this replica, instead of removing it. */
static bool may_lag(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (input->sync != KW_SYNC_IN) return false;

    /* The primary has not reported since the last extension. It may have failed, and then needs this member. */
    if (watch->extended_info_ms == input->primary_ms) return true;
    if (!input->owed_offset) return input->may_lag_ms > 0;

    /* If the extensions do not arrive in time, as with a slow metadata service, the member must go after all. */
    bool extensions_fail = watch->expired_ms && input->primary_ms >= watch->expired_ms + KW_SYNC_LAG_MS;
    if (extensions_fail) return false;
    return input->now_ms - watch->lagging_ms < input->may_lag_ms;
}

/*
 * Returns true if both nodes have reported well after the replica lost its link. A primary's crash breaks the link too.
 * If the replica's report were enough, the shard would lose its members just when it needs one.
 */
static bool stays_unlinked(const struct kw_in_sync_input *input) {
    if (!input->unlinked_ms) return false;
    uint64_t deadline_ms = input->unlinked_ms + KW_SYNC_LAG_MS;
    return input->primary_ms >= deadline_ms && input->replica_ms >= deadline_ms;
}

/*
 * Returns true if writes wait for a replica that cannot confirm them. If none waits, it stays until it is overdue. Both
 * nodes may be shutting down, and only a member can replace a primary that returns without its data.
 */
static bool blocks_writes(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!watch->lost_ms || !input->primary->awaits_replicas) return false;
    return input->primary_ms >= watch->lost_ms + OUTLIVED_MS;
}

static bool is_behind(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (blocks_writes(watch, input)) return true;
    if (input->primary->lease == KW_LEASE_OFF) return input->primary_ms - watch->target_ms >= KW_SYNC_LAG_MS;
    if (stays_unlinked(input)) return true;
    return needs_extension(watch, input) && !may_lag(watch, input);
}

/* Returns true if the replica must stay out of the set, whatever its offset. */
static bool is_disqualified(const struct kw_in_sync_input *input) {
    if (!input->replica) return false;
    if (input->replica->diverged) return true;

    /* Its promotion would mix the primaries, and a migration from Redis to Valkey can lose keys. */
    return kw_node_info_products_differ(input->replica, input->primary);
}

/* ---- joining the set */

/*
 * After a full sync, the append-only file has the earlier data until it is rewritten. A replica that restarts before
 * then must not pass for a complete copy. The module notes that in its lease file, so such a replica need not wait.
 */
static bool would_notice_an_old_file(const struct kw_node_info *replica) {
    if (kw_node_info_has_failed(replica, KW_SAFETY_LEASE_FILE)) return false;
    if (replica->lease == KW_LEASE_HELD) return true;
    return !replica->aof_rewriting && !replica->aof_stale;
}

/*
 * Returns true if a joining replica has every write that was confirmed while the lease did not list it. It is not
 * enough that the replica renews the lease, because the primary samples its offset only once per tick:
 *
 *   1. The primary runs a write. Its seal lists no member, so the client gets its reply.
 *   2. The grant adds the replica, whose next report has reached the last sample, but not that write.
 *   3. The replica becomes a member, the primary fails, and the replica is promoted without the write.
 */
static bool has_every_sealed_write(const struct kw_in_sync_watch *watch) {
    return watch->guarding_ms && watch->reached_ms > watch->guarding_ms;
}

/*
 * Returns true if a joining replica has every write of a proxy that had the previous map. A proxy waits for the
 * replicas in its map if the primary has no lease, and a proxy of release 0.2 always does. It could commit a step of a
 * transaction on the primary alone, and the replica's promotion would tear that transaction.
 *
 * A shard's only replica need not wait for the map to reach the proxies. A proxy that knows of no member asks the
 * primary after each write whether its lease has one.
 */
static bool has_every_unannounced_write(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (watch->reached_ms >= watch->since_ms + KW_SYNC_ANNOUNCE_MS) return true;

    bool is_known_pair = input->paired_ms && watch->reached_ms >= input->paired_ms + KW_SYNC_ANNOUNCE_MS;
    return is_known_pair && has_every_sealed_write(watch);
}

/* Both steps of joining need a replica that has caught up recently, and since it took its current place. */
static bool is_ready(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!input->replica) return false;
    if (watch->reached_ms < watch->since_ms) return false;
    if (input->now_ms - watch->reached_ms >= CAUGHT_UP_MS) return false;
    return would_notice_an_old_file(input->replica);
}

static bool may_start_joining(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!is_ready(watch, input)) return false;

    /*
     * After a full sync, the link can be up for a second before the primary starts to send writes. They would wait for
     * that long, so it is not enough that the snapshot has reached an offset.
     */
    if (watch->reached_ms < watch->linked_ms) return false;

    /* The lease is about to depend on this replica. One that cannot renew it would stop the primary. */
    if (input->leased) return input->replica->lease == KW_LEASE_HELD;
    return true;
}

static bool may_become_member(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (!is_ready(watch, input)) return false;

    /* A failover also stops the primary through any one member. If the lease omitted it, two primaries would serve. */
    if (input->leased && !has_every_sealed_write(watch)) return false;
    return has_every_unannounced_write(watch, input);
}

/*
 * A primary without a lease confirms writes at once, so its members may lack some. That is the case while failover is
 * left to Redis Cluster, or a node lacks the module. Such members must join again when the lease starts.
 */
static bool must_join_again(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    return input->sync == KW_SYNC_IN && input->leased && watch->was_unleased;
}

/* ---- the decision */

static enum kw_sync next_sync(const struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (is_disqualified(input)) return KW_SYNC_OUT;
    if (input->sync == KW_SYNC_OUT) return may_start_joining(watch, input) ? KW_SYNC_JOINING : KW_SYNC_OUT;
    if (is_behind(watch, input)) return KW_SYNC_OUT;
    if (must_join_again(watch, input)) return KW_SYNC_JOINING;
    if (may_become_member(watch, input)) return KW_SYNC_IN;
    return input->sync;
}

/* A write waits for the primary's current offset. If none waits, the member may lack the last PINGs. */
static long long offset_to_owe(const struct kw_in_sync_input *input, bool covers) {
    long long offset = kw_write_history_offset_at(input->writes, input->primary_ms);
    if (covers || offset < 0) offset = input->primary->offset;
    return MAX(offset + 1, input->owed_offset);
}

long long kw_in_sync_owed_after_exit(const struct kw_in_sync_watch *watch, const struct kw_write_history *writes,
                                     long long owed_offset, uint64_t exited_ms) {
    if (!watch->lagging_ms) return owed_offset; /* this leader does not know what the extensions have allowed */
    if (watch->may_cover) return owed_offset;   /* a write may have been acknowledged without the member */

    long long offset = kw_write_history_offset_at(writes, exited_ms - KW_SYNC_LOSS_S * 1000ULL);
    if (offset < 0) return owed_offset;
    return MIN(offset + 1, owed_offset);
}

/*
 * Extends the lease for a member that lags, and raises the offset that it owes. Without that offset, the member could
 * stall, the primary could take writes for many seconds and then fail, and the member would be promoted without them.
 */
static struct kw_in_sync_place extend_lease(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    KW_ASSERT(input->sync == KW_SYNC_IN);
    bool covers = input->primary->awaits_replicas;
    if (covers) watch->may_cover = true;
    watch->extended_ms = input->now_ms;
    watch->extended_info_ms = input->primary_ms;

    return (struct kw_in_sync_place){
        .sync = KW_SYNC_IN,
        .owed_offset = offset_to_owe(input, covers),
        .extends = true,
        .covers = covers,
    };
}

struct kw_in_sync_place kw_in_sync_next(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input) {
    if (watch->sync != input->sync) *watch = (struct kw_in_sync_watch){.sync = input->sync, .since_ms = input->now_ms};
    track_lag(watch, input);
    track_expiry(watch, input); /* needs the time of the previous sample, which track_offsets() replaces */
    track_offsets(watch, input);
    track_lease(watch, input);
    track_link(watch, input);
    track_loss(watch, input);
    if (input->primary->lease == KW_LEASE_OFF && is_current(watch, input->primary_ms)) watch->was_unleased = true;

    struct kw_in_sync_place place = {.sync = next_sync(watch, input)};
    bool stays_member = input->sync == KW_SYNC_IN && place.sync == KW_SYNC_IN;
    if (!stays_member) return place;

    bool has_new_info = watch->extended_info_ms != input->primary_ms;
    if (has_new_info && needs_extension(watch, input)) return extend_lease(watch, input);

    /* The offset stays in the map until the member has every write that the last extension has allowed. */
    bool has_caught_up = watch->reached_ms >= watch->extended_ms + KW_SYNC_EXTENSION_MS;
    if (!has_caught_up) place.owed_offset = input->owed_offset;
    return place;
}

/* A replica outside the set may lack durable writes, which a member never does. So it needs a higher limit. */
bool kw_in_sync_is_lossless(long long max_loss_s) {
    return max_loss_s >= 0 && max_loss_s <= KW_SYNC_LOSS_S;
}

bool kw_in_sync_allows_loss(long long max_loss_s, long long behind_ms) {
    if (kw_in_sync_is_lossless(max_loss_s)) return false;
    if (max_loss_s < 0) return true; /* there is no limit */
    if (behind_ms < 0) return false; /* the age of its data is unknown */
    return behind_ms + KW_SYNC_LAG_MS <= max_loss_s * 1000;
}
