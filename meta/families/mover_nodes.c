/* Keeps the primaries' copy of the families current, or adopts it if it is newer than that of the service. */
#include <sys/queue.h>

#include "cluster/redis_reply.h"
#include "meta/families/mover_internal.h"

/* The nodes know better than a metadata service that is new, or was restored from an older backup. */
static void on_newer_families(void *ctx, const redisReply *reply) {
    static const struct kw_arg none;
    struct kw_family_shard *shard = ctx;
    struct kw_family_mover *mover = KW_CONTAINER_OF(shard->round, struct kw_family_mover, round);
    if (!kw_family_round_accept(shard, reply) || reply->elements != 3 || !kw_redis_reply_text(reply->element[2]))
        return;
    struct kw_arg active = kw_arg_of(kw_redis_reply_string(reply->element[1])),
                  change = kw_arg_of(reply->element[2]->str);
    kw_family_mover_record_write(mover, KW_MOVER_ADOPTING,
                                 kw_arg_of("Adopted the key families that the Redis nodes store."), active,
                                 change.len ? change : none);
}

/* Returns the serial of the families that a primary stores, or -1 if it cannot store any now. */
static long long serial_on(const struct kw_family_mover *mover, const struct kw_map_node *node) {
    const struct kw_probe *probe = node->primary ? kw_failover_node_probe(mover->round.failover, node->id) : NULL;
    bool is_ready = probe && probe->health == KW_HEALTH_UP && probe->info_ms && probe->info.has_module;
    return is_ready ? probe->info.families_serial : -1;
}

bool kw_family_mover_nodes_reconcile(struct kw_family_mover *mover) {
    const struct kw_map *map = kw_meta_state_map(kw_family_mover_state(mover));
    uint64_t change = kw_family_mover_record_version(mover, KW_FAMILIES_CHANGE);
    uint64_t version = change ? change : kw_family_mover_record_version(mover, KW_FAMILIES_ROW);
    struct kw_arg lines = kw_family_mover_record_value(mover, KW_FAMILIES_ROW);
    long long newest = -1;
    bool differs = false;
    for (unsigned i = 0; i < map->node_count; i++) {
        long long serial = serial_on(mover, &map->nodes[i]);
        differs |= serial >= (lines.len ? 0 : 1) && serial != (long long)version;
        if (serial > newest) newest = serial;
    }
    if (change && newest <= (long long)change) return newest < 0 && map->node_count > 0;
    kw_family_round_connect(&mover->round, differs);
    bool adopts = newest > (long long)version || (newest > 0 && newest != (long long)version &&
                                                  !kw_family_mover_record_version(mover, KW_FAMILIES_EVENT));
    struct kw_families *active =
        differs && !adopts && STAILQ_EMPTY(&mover->queue) ? kw_family_mover_record_parse(lines) : NULL;
    for (unsigned i = 0; i < mover->round.count && mover->step == KW_MOVER_IDLE; i++) {
        struct kw_family_shard *shard = &mover->round.shards[i];
        struct kw_node_command call = {0};
        long long serial = serial_on(mover, &shard->primary);
        if (serial < 0 || serial == (long long)version || !kw_control_link_is_up(shard->link)) continue;
        if (active) kw_family_mover_send_state(mover, shard, KW_NODES_SETTLED, active);
        kw_failover_node_query(mover->round.failover, shard->primary.id);
        if (!adopts || serial != newest) continue;
        mover->step = KW_MOVER_ADOPTING;
        kw_node_command_words(&call, "KW.FAMILIES 0");
        kw_family_round_send(shard, &call, false, on_newer_families);
    }
    if (mover->round.waiting) mover->round.gap_ms = KW_MOVER_RETRY_MS;
    kw_families_free(active);
    return adopts;
}
