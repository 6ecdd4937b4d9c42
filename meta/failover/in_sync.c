/*
 * Keeps each shard's in-sync set and term in the slot map. The leader runs a review after every change of a probe or of
 * the map. It asks cluster/failover/in_sync.h where each replica belongs, and commits all changes as one new map. If
 * that fails, the next review finds the same changes. lease.c then passes the committed sets to the primaries.
 *
 * The members of a primary's lease always include every replica that the map lists as in sync:
 *
 *   joining:  the map has JOINING - the lease lists the replica - the map has IN
 *   leaving:  the map has OUT - the lease drops the replica
 *
 * Otherwise, the map could list replica R while primary P serves without R's promise. If P were then cut off, the
 * leader would wait for that promise to end, and promote R. P would go on acknowledging writes, which would be lost.
 */
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/log.h"
#include "cluster/keyspace/families.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"
#include "meta/failover/lease.h"

enum {
    FAST_POLL_MS = 25,   /* while writes wait for the leader, or a shard waits for its first member */
    RETURNING_MS = 3000, /* a replica that takes longer to synchronize is polled at the normal rate */
};

/* One pass over all shards. */
struct review {
    struct kw_failover *failover;
    struct kw_failover_shards shards;
    struct kw_map *fresh; /* owned; the map to be submitted; NULL until the first change */
};

/* The shard that the pass has reached. */
struct shard {
    const struct kw_probe *primary;
    struct kw_failover_node_state *primary_state;
    bool is_leased;         /* the primary has a lease, or is about to get one */
    bool lease_matches_map; /* the primary numbers its members as the committed map does */
    int members;            /* including those that start to join in this pass */
};

/* ---- changing the map */

/* Returns the node in the map to be submitted. */
static struct kw_map_node *edit(struct review *review, int index) {
    if (!review->fresh) review->fresh = kw_map_clone(review->failover->map);
    return &review->fresh->nodes[index];
}

/* Returns true for a member that does not lag. */
static bool is_up_to_date(const struct kw_map_node *node) {
    return node->sync == KW_SYNC_IN && !node->owed_offset;
}

static void log_membership(const struct kw_map_node *node, enum kw_sync sync) {
    if (node->sync == KW_SYNC_IN && sync != KW_SYNC_IN) {
        kw_log(KW_LOG_WARNING,
               "failover: Removing replica %s:%u from its shard's in-sync set. It is not promoted automatically until "
               "it has caught up with its primary.",
               node->host, node->port);
    } else if (node->sync != KW_SYNC_IN && sync == KW_SYNC_IN) {
        kw_log(KW_LOG_NOTICE, "failover: Adding replica %s:%u to its shard's in-sync set.", node->host, node->port);
    }
}

static void set_place(struct kw_map_node *node, struct kw_in_sync_place place, uint64_t history) {
    log_membership(node, place.sync);

    bool was_up_to_date = is_up_to_date(node);
    node->sync = place.sync;
    node->owed_offset = place.owed_offset;
    node->history = place.sync == KW_SYNC_IN ? history : 0;

    if (is_up_to_date(node)) {
        node->left_ms = 0;
    } else if (was_up_to_date) {
        node->left_ms = kw_clock_wall_us() / 1000 - KW_SYNC_LAG_MS; /* it takes that long to notice the lag */
    }
}

static bool has_place(const struct kw_map_node *node, struct kw_in_sync_place place, uint64_t history) {
    if (node->sync != place.sync) return false;
    if (node->owed_offset != place.owed_offset) return false;
    return place.sync != KW_SYNC_IN || node->history == history;
}

/* A member keeps its recorded history until it reports its primary's replication ID, which a promotion changes. */
static uint64_t history_to_record(const struct kw_map_node *node, const struct kw_probe *replica,
                                  const struct kw_probe *primary) {
    bool follows = replica && strcmp(replica->info.replid, primary->info.replid) == 0;
    if (node->sync == KW_SYNC_IN && !follows) return node->history;
    return kw_in_sync_history(primary->info.replid);
}

/* ---- a member that lags */

/* Returns true if the shard has a member other than `except`, which may be -1. */
static bool has_member(const struct kw_map *map, const struct kw_failover_shards *shards, int primary, int except) {
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (i != except && map->nodes[i].sync == KW_SYNC_IN) return true;
    }
    return false;
}

/* Keys that are being moved wait for every member of their shards, and their clients wait with them. */
static bool is_moving_keys(const struct kw_meta_state *state, int primary) {
    struct kw_arg change = kw_meta_state_value(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE);
    return kw_starts_with(change.data, change.len, "move ") || kw_handover_has_window(state, primary);
}

/* Returns for how long an overdue member may stay. Only the last one gets time, because a failover needs a member. */
static uint64_t may_lag_ms(const struct review *review, int member) {
    const struct kw_failover *failover = review->failover;
    const struct kw_failover_node_state *node_state = &failover->node_states[member];
    if (node_state->health == KW_HEALTH_GONE) return 0;
    if (!kw_failover_node_running_probe(failover, member)) return 0;

    /* Count the removals of this pass. Otherwise, two overdue members would each leave because of the other. */
    const struct kw_map *map = review->fresh ? review->fresh : failover->map;
    int primary = map->nodes[member].primary_index;
    KW_ASSERT(primary >= 0);
    if (has_member(map, &review->shards, primary, member)) return 0;
    if (is_moving_keys(kw_failover_state(failover), primary)) return 0;

    uint64_t busy_ms = (uint64_t)failover->options.settings->busy_timeout_ms;
    bool is_unreachable = node_state->health == KW_HEALTH_UNRESPONSIVE && !node_state->busy;
    if (is_unreachable) return MIN(busy_ms, (uint64_t)KW_SYNC_UNREACHABLE_MS);
    return busy_ms;
}

static bool may_replace_extension(const struct kw_failover *failover, const struct kw_lease_extension *pending,
                                  const struct kw_node_info *primary) {
    /*
     * The stamp must be older than the quorum read. A new leader assumes that no extension starts after its election.
     * With a later stamp, the primary could still have its lease when that leader promotes the member.
     */
    if (failover->confirming_grants) return false;
    if (!pending->member[0]) return true;
    if (pending->serial != primary->lease_serial) return true; /* the primary would reject it */

    /* Each extension waits for a commit. If every INFO replaced the pending one, none might ever be sent. */
    return primary->lease_stamp - pending->stamp >= KW_SYNC_LAG_MS;
}

/* lease.c sends the extension once the map has the offset that the member owes. */
static void queue_extension(const struct kw_failover *failover, const struct shard *shard,
                            const struct kw_map_node *member, struct kw_in_sync_place place) {
    struct kw_lease_extension *extension = &shard->primary_state->extension;
    const struct kw_node_info *info = &shard->primary->info;
    if (!may_replace_extension(failover, extension, info)) return;

    *extension = (struct kw_lease_extension){
        .serial = info->lease_serial,
        .stamp = info->lease_stamp,
        .owed_offset = place.owed_offset,
        .covers = place.covers,
    };
    memcpy(extension->member, member->id, sizeof(member->id));
}

/* ---- polling */

/* Each poll leads to a new map, which must not compete with that of a failover. */
static void poll_sooner(struct kw_failover *failover, const struct kw_probe *probe) {
    if (failover->op_version) return;
    if (kw_clock_ms() - probe->info_ms >= FAST_POLL_MS) kw_failover_node_query(failover, probe->id);
    kw_task_schedule(&failover->task, FAST_POLL_MS);
}

/* Returns true if the replica is likely to join in a moment, and its shard has no failover until then. */
static bool is_awaited(const struct review *review, int replica) {
    const struct kw_failover *failover = review->failover;
    if (has_member(failover->map, &review->shards, failover->map->nodes[replica].primary_index, -1)) return false;

    const struct kw_failover_node_state *node_state = &failover->node_states[replica];
    uint64_t changed_ms = MAX(node_state->health_ms, node_state->watch.since_ms);
    changed_ms = MAX(changed_ms, node_state->watch.linked_ms);
    return kw_clock_ms() - changed_ms < RETURNING_MS;
}

/* A primary that holds its lease reports on its members, so a healthy member needs no poll of its own. */
static bool needs_own_poll(const struct kw_failover *failover, unsigned replica, const struct kw_probe *primary) {
    const struct kw_map_node *node = &failover->map->nodes[replica];
    const struct kw_probe *own = kw_failover_node_probe_at(failover, replica);
    if (!is_up_to_date(node)) return true;
    if (!own || own->info.aof_stale) return true;
    if (primary->info.disk.save_failed) return true; /* its free disk space may decide on a failover */
    if (primary->info.lease != KW_LEASE_HELD) return true;
    return kw_failover_shards_is_failing_over(failover, node->primary_index);
}

void kw_failover_in_sync_poll(struct kw_failover *failover) {
    if (!failover->is_leader) return;

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (!kw_failover_node_is_replica(node)) continue;
        const struct kw_probe *primary = kw_failover_node_probe_at(failover, (unsigned)node->primary_index);
        if (!primary) continue;

        kw_failover_node_query(failover, primary->id);
        if (needs_own_poll(failover, i, primary)) kw_failover_node_query(failover, node->id);
    }
}

/* ---- the set of one shard */

/* `member_bit` selects the replica in the primary's reports on its members. It is 0 for any other replica. */
static struct kw_in_sync_place decide_place(const struct review *review, const struct shard *shard, int index,
                                            long long member_bit) {
    struct kw_failover *failover = review->failover;
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    const struct kw_node_info *primary = &shard->primary->info;
    uint64_t now = kw_clock_ms();

    /* In both cases, a full synchronization is about to replace the replica's data. */
    bool has_primary_restarted = primary->lease == KW_LEASE_WAITING;
    bool is_rebuilding = now < node_state->rebuild.excluded_until_ms;
    if (has_primary_restarted || is_rebuilding) return (struct kw_in_sync_place){.sync = KW_SYNC_OUT};

    /* A primary ignores the reports of a node that it does not know, so that node could not renew the lease. */
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->replaced && kw_failover_membership_is_banned(failover, node->id))
        return (struct kw_in_sync_place){.sync = KW_SYNC_OUT};

    struct kw_in_sync_input input = {
        .now_ms = now,
        .sync = failover->map->nodes[index].sync,
        .primary = primary,
        .primary_ms = shard->primary->info_ms,
        .has_exited = node_state->health == KW_HEALTH_GONE,
        .leased = shard->is_leased,
        .granted_ms = shard->primary_state->granted_ms,
        .owed_offset = failover->map->nodes[index].owed_offset,
        .paired_ms = MAX(shard->primary_state->paired_ms, node_state->paired_ms),
        .writes = &shard->primary_state->writes,
    };
    const struct kw_probe *replica = kw_failover_node_running_probe(failover, index);
    if (replica) {
        input.replica = &replica->info;
        input.replica_ms = replica->info_ms;
        input.unlinked_ms = replica->unlinked_ms;
    }
    if (shard->lease_matches_map) {
        input.confirmed = (primary->lease_confirmed & member_bit) != 0;
        input.overdue = (primary->lease_overdue & member_bit) != 0;
    }
    if (input.overdue || input.owed_offset) input.may_lag_ms = may_lag_ms(review, index);

    return kw_in_sync_next(&node_state->watch, &input);
}

static void apply_place(struct review *review, struct shard *shard, int index, struct kw_in_sync_place place) {
    struct kw_failover *failover = review->failover;
    const struct kw_map_node *node = &failover->map->nodes[index];
    const struct kw_probe *replica = kw_failover_node_running_probe(failover, index);

    bool starts_to_join = node->sync == KW_SYNC_OUT && place.sync != KW_SYNC_OUT;
    if (starts_to_join) {
        if (shard->members >= KW_SYNC_MEMBERS_MAX) return;
        shard->members++;
    }
    if (place.extends) queue_extension(failover, shard, node, place);

    bool delays_writes = place.owed_offset && shard->primary->info.awaits_replicas;
    bool is_lost_member = place.sync != KW_SYNC_OUT && failover->node_states[index].watch.lost_ms;
    if (delays_writes || is_lost_member) poll_sooner(failover, shard->primary);
    bool is_up = replica && replica->health == KW_HEALTH_UP;
    if (is_up && is_awaited(review, index)) {
        poll_sooner(failover, shard->primary);
        poll_sooner(failover, replica);
    }

    uint64_t history = history_to_record(node, replica, shard->primary);
    if (!has_place(node, place, history)) set_place(edit(review, index), place, history);
}

/*
 * The failure of a primary must not shrink its set. When a primary exits, all of its replicas lose their links. If they
 * were removed for that, none could be promoted, although they have the data. The set of a restarted primary is emptied
 * only after the decision to keep that primary.
 */
static bool may_change_set(const struct kw_failover *failover, int primary, const struct kw_node_info *info) {
    const struct kw_failover_node_state *primary_state = &failover->node_states[primary];
    if (kw_node_info_is_replica(info)) return false;
    if (kw_failover_shards_is_failing_over(failover, primary)) return false;

    /* The votes of the other metadata nodes may show an exit before this node's own probe does. */
    bool has_exited = info->lease == KW_LEASE_WAITING || primary_state->health == KW_HEALTH_GONE;
    if (has_exited) return primary_state->kept;
    return true;
}

static bool is_leased(const struct review *review, int primary, const struct kw_probe *probe) {
    if (probe->info.lease != KW_LEASE_OFF) return true;
    if (!kw_failover_shards_wants_lease(review->failover, &review->shards, primary)) return false;

    bool rejects_grants = kw_maintenance_problem_exists(review->failover->maintenance, probe->id, KW_PROBLEM_LEASE);
    return !rejects_grants;
}

static void review_set(struct review *review, int primary) {
    struct kw_failover *failover = review->failover;
    const struct kw_probe *probe = kw_failover_node_running_probe(failover, primary);
    if (!probe || !may_change_set(failover, primary, &probe->info)) return;

    struct kw_failover_lease wanted = kw_failover_lease_wanted(failover->map, &review->shards, primary);
    struct shard shard = {
        .primary = probe,
        .primary_state = &failover->node_states[primary],
        .is_leased = is_leased(review, primary, probe),
        .lease_matches_map = probe->info.lease_tag == wanted.tag,
        .members = wanted.members,
    };

    int position = 0; /* among the members of the grant */
    for (int i = review->shards.first[primary]; i >= 0; i = review->shards.next[i]) {
        long long member_bit = 0;
        if (failover->map->nodes[i].sync != KW_SYNC_OUT && position < KW_SYNC_MEMBERS_MAX) {
            member_bit = 1LL << position;
            position++;
        }
        struct kw_in_sync_place place = decide_place(review, &shard, i, member_bit);
        apply_place(review, &shard, i, place);
    }
}

/* ---- the order of one shard */

/*
 * Starts or ends the shard's orders. The first term is the Unix time in milliseconds, so that it is later than any
 * order that an absent node has kept from an earlier attachment.
 */
static void review_term(struct review *review, int primary) {
    const struct kw_failover *failover = review->failover;
    bool has_order = failover->map->nodes[primary].term != 0;
    if (has_order == kw_failover_shards_wants_order(failover, &review->shards, primary)) return;

    if (has_order) {
        edit(review, primary)->term = 0;
    } else if (kw_failover_node_running_probe(failover, primary)) {
        edit(review, primary)->term = (long long)(kw_clock_wall_us() / 1000);
    }
}

bool kw_failover_in_sync_has_rejoined(const struct kw_failover *failover, int replaced) {
    const struct kw_map_node *primary = &failover->map->nodes[failover->map->nodes[replaced].primary_index];
    const struct kw_probe *probe = kw_failover_node_running_probe(failover, replaced);
    if (!probe || !kw_node_info_is_replica(&probe->info)) return false;
    if (failover->node_states[replaced].disputed_ms) return false;

    bool takes_orders = primary->term && kw_node_info_runs_lease(&probe->info);
    if (!takes_orders) return true;
    return probe->info.order.term == primary->term && strcmp(probe->info.order.followed, primary->id) == 0;
}

static void review_order(struct review *review, int primary) {
    const struct kw_failover *failover = review->failover;
    if (kw_failover_shards_is_failing_over(failover, primary)) return;

    review_term(review, primary);
    for (int i = review->shards.first[primary]; i >= 0; i = review->shards.next[i]) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (!node->replaced || kw_failover_membership_is_banned(failover, node->id)) continue;
        if (kw_failover_in_sync_has_rejoined(failover, i)) edit(review, i)->replaced = false;
    }
}

/* ---- the review */

/* Returns true if the shard has slots and exactly one replica. Such a replica can join sooner. */
static bool is_pair(const struct review *review, int primary) {
    if (primary < 0) return false;
    if (review->failover->node_states[primary].slots == 0) return false;

    int replica = review->shards.first[primary];
    return replica >= 0 && review->shards.next[replica] < 0;
}

static void track_pairs(const struct review *review) {
    struct kw_failover *failover = review->failover;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        uint64_t *paired_ms = &failover->node_states[i].paired_ms;
        if (!is_pair(review, failover->map->nodes[i].primary_index)) {
            *paired_ms = 0;
        } else if (!*paired_ms) {
            *paired_ms = kw_clock_ms();
        }
    }
}

static void on_saved(void *ctx, int code KW_UNUSED, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    KW_ASSERT(failover->saving_sets);
    failover->saving_sets = false; /* after a failure, the next review finds the same changes */
    kw_task_unref(&failover->task);
}

static void review_map(struct review *review) {
    struct kw_failover *failover = review->failover;
    if (failover->saving_sets) return;

    for (int i = 0; i < (int)failover->map->node_count; i++) {
        if (failover->map->nodes[i].primary) review_order(review, i);
        if (review->shards.first[i] >= 0) review_set(review, i);
    }
    if (!review->fresh) return;

    struct kw_str bytes = {0};
    struct kw_meta_record record = kw_meta_record_map(&bytes, review->fresh, failover->map->version);
    int err = kw_task_submit(&failover->task, &record, NULL, 0, on_saved, failover);
    failover->saving_sets = err == 0;
    kw_str_deinit(&bytes);
}

void kw_failover_in_sync_review(struct kw_failover *failover) {
    KW_ASSERT(failover->is_leader);
    if (!failover->prober) return;

    struct review review = {.failover = failover};
    kw_failover_shards_init(&review.shards, failover->map);

    track_pairs(&review);
    review_map(&review);
    kw_failover_lease_review(failover, &review.shards, kw_clock_ms());

    kw_map_unref(review.fresh);
    kw_failover_shards_deinit(&review.shards);
}
