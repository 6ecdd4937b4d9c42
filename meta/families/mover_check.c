/* Decides whether a family change may go on: the state of the cluster, the memory of its shards, and the length of the
 * pause. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/clock.h"
#include "cluster/restore.h"
#include "meta/families/mover_internal.h"
#include "meta/state/operations.h"

enum { WHOLE_BYTES_MAX = 512 << 20 }; /* the servers' default limit for an argument */

bool kw_family_mover_check_fail(struct kw_family_mover *mover, enum kw_family_status status, const char *text, ...) {
    va_list args;
    va_start(args, text);
    vsnprintf(mover->error, sizeof(mover->error), text, args);
    va_end(args);
    mover->outcome.status = status;
    mover->outcome.error = mover->error;
    return false;
}

uint64_t kw_family_mover_check_pause_limit_ms(const struct kw_family_mover *mover) {
    return mover->request ? mover->request->fields.max_pause_ms : 0;
}

/* Returns the node's probe if the node is up and has reported its INFO, or else NULL. */
static const struct kw_probe *live_probe(const struct kw_family_mover *mover, const struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_node_probe(mover->round.failover, node->id);
    if (!probe || probe->health != KW_HEALTH_UP) return NULL;
    return probe->info_ms ? probe : NULL;
}

static bool shard_has_in_sync_replica(const struct kw_map *map, const struct kw_map_node *replica) {
    for (unsigned i = 0; i < map->node_count; i++)
        if (map->nodes[i].primary_index == replica->primary_index && map->nodes[i].sync == KW_SYNC_IN) return true;
    return false;
}

/* `probe` is the result of live_probe(). */
static bool check_node(struct kw_family_mover *mover, const struct kw_map *map, const struct kw_map_node *node,
                       const struct kw_probe *probe) {
    if (probe && !probe->info.has_module)
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED,
                                          "%s:%u has not loaded the Keyway module, so the families are static (see "
                                          "docs/deploy/module.md)",
                                          node->host, node->port);

    /* The change would stall or pause the keys in vain, because it needs this replica's confirmation. */
    bool is_starting_unforced = mover->state == KW_MOVER_CONNECTING && kw_family_mover_check_pause_limit_ms(mover);
    if (node->owed_offset && is_starting_unforced)
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "replica %s:%u lags behind its primary", node->host,
                                          node->port);

    bool is_live_replica = probe && !node->primary;
    if (is_live_replica && !shard_has_in_sync_replica(map, node))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "the shard of %s:%u has no in-sync replica",
                                          node->host, node->port);
    return true;
}

static bool can_exchange_dumps(const struct kw_probe *a, const struct kw_probe *b) {
    return kw_node_info_reads_dumps(&a->info, &b->info) && kw_node_info_reads_dumps(&b->info, &a->info);
}

static bool check_nodes(struct kw_family_mover *mover, const struct kw_map *map) {
    if (kw_failover_node_products_differ(mover->round.failover, NULL))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY,
                                          "the cluster mixes Redis and Valkey. Run `keyway-cli status`");

    const struct kw_probe *first_primary = NULL;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        const struct kw_probe *probe = live_probe(mover, node);
        if (!check_node(mover, map, node, probe)) return false;
        if (!probe || !node->primary) continue;

        if (!first_primary) first_primary = probe;
        if (!can_exchange_dumps(first_primary, probe))
            return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY,
                                              "the shards have different DUMP formats. Finish the upgrade first");
    }
    return true;
}

bool kw_family_mover_check_cluster(struct kw_family_mover *mover) {
    const struct kw_meta_state *state = kw_family_mover_metadata(mover);
    if (kw_meta_state_map(state)->node_count == 0)
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED,
                                          "no cluster is attached, so the families are static");
    if (kw_operations_is_migrating(state))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "a slot migration is in progress");
    if (kw_family_mover_record_version(mover, KW_RESTORE_KEY))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "a restore has not finished");
    return check_nodes(mover, kw_meta_state_map(state));
}

static bool check_usage(struct kw_family_mover *mover, const struct kw_family_shard *shard, long long used_bytes,
                        long long maxmemory, unsigned max_percent) {
    if (used_bytes <= maxmemory / 100 * max_percent) return true;
    return kw_family_mover_check_fail(mover, KW_FAMILY_TOO_LARGE,
                                      "%s:%u would have less than %u%% of its maxmemory free", shard->primary.host,
                                      shard->primary.port, 100 - max_percent);
}

static bool check_memory(struct kw_family_mover *mover, const struct kw_family_shard *shard) {
    enum { FINAL_PERCENT = 90, PEAK_PERCENT = 95, FEW_PER_MILLE = 5 };
    const struct kw_probe *probe = kw_failover_node_probe(mover->round.failover, shard->primary.id);
    if (!probe || !probe->info.maxmemory) return true;

    long long maxmemory = probe->info.maxmemory;
    long long incoming = (long long)shard->incoming_bytes;
    long long gain = incoming - (long long)shard->progress.bytes;

    /* A shard that gives up keys may always take a few copies, so that a family can leave it in small steps. */
    if (gain <= 0 && incoming <= maxmemory / 1000 * FEW_PER_MILLE) return true;

    /* During the copy, the measured usage counts, because other writes can fill the shard too. */
    if (kw_family_mover_state_stage(mover->state) == KW_STAGE_COPY)
        return check_usage(mover, shard, shard->used_memory, maxmemory, PEAK_PERCENT);

    /* Before it, predict the usage after the change, and at the peak, when the shard has originals and copies. */
    if (gain > 0) {
        unsigned percent = mover->request->fields.max_memory_percent;
        if (percent == 0) percent = FINAL_PERCENT;
        if (!check_usage(mover, shard, probe->info.used_memory + gain, maxmemory, percent)) return false;
    }
    return check_usage(mover, shard, probe->info.used_memory + incoming, maxmemory, PEAK_PERCENT);
}

/* Checks whether the change is worth making, by the request's own measure. */
static bool check_purpose(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    bool has_just_scanned = mover->state == KW_MOVER_SCANNING && found->is_done;
    if (!has_just_scanned) return true;

    for (unsigned i = 0; i < mover->round.count; i++)
        if (mover->round.shards[i].progress.bytes >= mover->request->fields.min_shard_bytes) return true;
    return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED,
                                      "they are too small to be the reason why a shard is filling up");
}

bool kw_family_mover_check_overdue(const struct kw_family_mover *mover, const struct kw_family_progress *found) {
    enum { BASE_MS = 120 * 1000, BYTES_PER_MS = 100 }; /* a small fraction of the usual speed */
    if (kw_family_mover_state_stage(mover->state) != KW_STAGE_COPY) return false;
    return kw_clock_ms() - mover->recorded_ms > BASE_MS + found->bytes / BYTES_PER_MS;
}

bool kw_family_mover_check_keys(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    uint64_t limit_ms = kw_family_mover_check_pause_limit_ms(mover);
    mover->largest = found->largest;
    if (limit_ms && mover->round.conflict[0]) {
        mover->outcome.needs_force = true;
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED, "%s", mover->round.conflict);
    }
    if (found->largest > WHOLE_BYTES_MAX)
        return kw_family_mover_check_fail(mover, KW_FAMILY_TOO_LARGE,
                                          "a key that cannot be read in parts is larger than %d MB",
                                          WHOLE_BYTES_MAX >> 20);

    /* The pause is only an estimate, so twice as much must fit into the limit. */
    if (limit_ms && found->pause_us / 1000 > limit_ms / 2) {
        mover->outcome.needs_force = true;
        return kw_family_mover_check_fail(
            mover, KW_FAMILY_TOO_LARGE,
            "some keys cannot be copied while clients write to them, so the family would pause for up to %" PRIu64
            " ms",
            found->pause_us / 500);
    }
    if (limit_ms && kw_family_mover_check_overdue(mover, found)) {
        mover->outcome.needs_force = true;
        return kw_family_mover_check_fail(mover, KW_FAMILY_TOO_LARGE,
                                          "clients write to the keys faster than they can be copied");
    }
    for (unsigned i = 0; i < mover->round.count; i++)
        if (!check_memory(mover, &mover->round.shards[i])) return false;
    return check_purpose(mover, found);
}

void kw_family_mover_check_fail_late(struct kw_family_mover *mover) {
    if (kw_family_round_progress(&mover->round).is_busy) {
        kw_family_mover_check_fail(
            mover, KW_FAMILY_BUSY,
            "a long script or a long or parked transaction uses its keys, or a client has an open MULTI on a node");
    } else if (mover->paused_ms && kw_family_mover_check_pause_limit_ms(mover)) {
        mover->outcome.needs_force = true;
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY,
                                   "a slow node or replica would have paused the keys for more than %" PRIu64 " ms",
                                   kw_family_mover_check_pause_limit_ms(mover));
    } else if (kw_family_mover_check_cluster(mover)) {
        kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "a node is slow or unreachable");
    }
}
