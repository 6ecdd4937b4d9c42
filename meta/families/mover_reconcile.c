/* Keeps the primaries' copy of the families current, or adopts it if it is newer than that of the service. */
#include <sys/queue.h>

#include "base/clock.h"
#include "cluster/redis_reply.h"
#include "meta/families/mover_internal.h"
#include "meta/state/operations.h"

static void on_newer_families(void *ctx, const redisReply *reply) {
    enum { SERIAL, LINES, RECORD, FIELDS };
    struct kw_family_shard *shard = ctx;
    struct kw_family_mover *mover = KW_CONTAINER_OF(shard->round, struct kw_family_mover, round);
    if (!kw_family_round_accept(shard, reply)) return;
    if (reply->elements != FIELDS || !kw_redis_reply_text(reply->element[RECORD])) return;

    struct kw_arg active = kw_arg_of(kw_redis_reply_string(reply->element[LINES]));
    struct kw_arg change = kw_arg_of(reply->element[RECORD]->str);
    if (change.len == 0) change.data = NULL; /* deletes the service's own change record */
    kw_family_mover_record_write(mover, kw_arg_of("Adopted the key families that the Redis nodes store."), active,
                                 change);
}

/* Returns the serial of the families that a primary stores, or -1 if it cannot store any now. */
static long long serial_on(const struct kw_family_mover *mover, const struct kw_map_node *node) {
    if (!node->primary) return -1;

    const struct kw_probe *probe = kw_failover_node_probe(mover->round.failover, node->id);
    if (!probe || probe->health != KW_HEALTH_UP) return -1;
    if (!probe->info_ms || !probe->info.has_module) return -1;
    return probe->info.families_serial;
}

struct serials {
    long long recorded; /* by the service */
    long long newest;   /* on any primary, or -1 if none is known */
    bool differ;        /* a primary has other families than the service */
};

static struct serials compare_serials(const struct kw_family_mover *mover, const struct kw_map *map) {
    struct serials serials = {.recorded = (long long)kw_family_mover_record_serial(mover), .newest = -1};
    bool has_families = kw_family_mover_record_value(mover, KW_FAMILIES_ROW).len > 0;

    for (unsigned i = 0; i < map->node_count; i++) {
        long long serial = serial_on(mover, &map->nodes[i]);
        if (serial < 0) continue;
        if (serial > serials.newest) serials.newest = serial;

        bool are_both_empty = serial == 0 && !has_families;
        if (serial != serials.recorded && !are_both_empty) serials.differ = true;
    }
    return serials;
}

/*
 * The keys are stored under the families of the nodes. If a service that is new, or was restored from an older backup,
 * imposed its own, clients would look for those keys under other names.
 */
static bool must_adopt(const struct kw_family_mover *mover, const struct serials *serials) {
    if (serials->newest > serials->recorded) return true;
    if (serials->newest <= 0 || serials->newest == serials->recorded) return false;

    /* The nodes have a lower serial, which proves nothing if this service has never changed or adopted families. */
    return kw_family_mover_record_version(mover, KW_FAMILIES_EVENT) == 0;
}

static bool is_reachable_and_differs(const struct kw_family_shard *shard, long long serial,
                                     const struct serials *serials) {
    if (serial < 0 || serial == serials->recorded) return false;
    return kw_control_link_is_up(shard->link);
}

static void adopt_newest(struct kw_family_mover *mover, const struct serials *serials) {
    for (unsigned i = 0; i < mover->round.count; i++) {
        struct kw_family_shard *shard = &mover->round.shards[i];
        long long serial = serial_on(mover, &shard->primary);
        if (!is_reachable_and_differs(shard, serial, serials)) continue;

        kw_failover_node_query(mover->round.failover, shard->primary.id);
        if (serial != serials->newest) continue;

        kw_family_mover_state_enter(mover, KW_MOVER_ADOPTING);
        struct kw_node_command call = {0};
        kw_node_command_words(&call, "KW.FAMILIES 0");
        kw_family_round_send(shard, &call, false, on_newer_families);
        return;
    }
}

/*
 * A queued request normally goes first, because it needs the round for itself, and updates the primaries anyway. But it
 * waits for a slot migration, which in turn waits until its target is updated. A client that keeps retrying would stall
 * both. The delay is limited, so that a primary that rejects the update cannot keep the request from getting a reply.
 */
static bool must_delay_requests(const struct kw_family_mover *mover, const struct serials *serials) {
    if (!serials->differ || !kw_operations_is_migrating(kw_family_mover_metadata(mover))) return false;
    return kw_clock_ms() - mover->ended_ms < KW_MOVER_BRIEF_WAIT_MS;
}

static void update_primaries(struct kw_family_mover *mover, const struct serials *serials, bool delays_requests) {
    struct kw_families *active = NULL;
    if (delays_requests || STAILQ_EMPTY(&mover->queue))
        active = kw_family_mover_record_parse(kw_family_mover_record_value(mover, KW_FAMILIES_ROW));

    for (unsigned i = 0; i < mover->round.count; i++) {
        struct kw_family_shard *shard = &mover->round.shards[i];
        if (!is_reachable_and_differs(shard, serial_on(mover, &shard->primary), serials)) continue;

        if (active) kw_family_mover_nodes_set(mover, shard, active);
        kw_failover_node_query(mover->round.failover, shard->primary.id);
    }
    kw_families_free(active);
}

bool kw_family_mover_reconcile(struct kw_family_mover *mover) {
    KW_ASSERT(mover->state == KW_MOVER_IDLE);
    const struct kw_map *map = kw_meta_state_map(kw_family_mover_metadata(mover));
    struct serials serials = compare_serials(mover, map);

    /* A change record may come from a backup, so it is resumed only after some primary has reported its serial. */
    bool has_recorded_change = kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE) != 0;
    if (has_recorded_change && serials.newest <= serials.recorded) {
        bool awaits_report = serials.newest < 0 && map->node_count > 0;
        return awaits_report;
    }

    kw_family_round_connect(&mover->round, serials.differ);
    bool adopts = must_adopt(mover, &serials);
    bool delays_requests = must_delay_requests(mover, &serials);
    if (adopts)
        adopt_newest(mover, &serials);
    else if (serials.differ)
        update_primaries(mover, &serials, delays_requests);

    if (mover->round.waiting) mover->round.gap_ms = KW_MOVER_RETRY_MS;
    return adopts || delays_requests;
}
