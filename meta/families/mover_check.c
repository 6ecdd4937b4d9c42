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

static bool check_nodes(struct kw_family_mover *mover, const struct kw_map *map) {
    const struct kw_probe *first = NULL;
    if (kw_failover_node_products_differ(mover->round.failover, NULL))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY,
                                          "the cluster mixes Redis and Valkey. Run `keyway-cli status`");
    for (const struct kw_map_node *node = map->nodes; node && node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_node_probe(mover->round.failover, node->id);
        bool is_up = probe && probe->health == KW_HEALTH_UP && probe->info_ms, is_protected = node->primary;
        if (is_up && !probe->info.has_module) {
            return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED,
                                              "%s:%u has not loaded the Keyway module, so the families are static (see "
                                              "docs/deploy/module.md)",
                                              node->host, node->port);
        }
        /* The change would stall or pause the keys in vain, because it needs this replica's confirmation. */
        if (node->owed_offset && mover->step == KW_MOVER_CONNECTING && kw_family_mover_check_pause_limit_ms(mover))
            return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "replica %s:%u lags behind its primary",
                                              node->host, node->port);
        for (unsigned i = 0; i < map->node_count && !is_protected; i++)
            is_protected = map->nodes[i].primary_index == node->primary_index && map->nodes[i].sync == KW_SYNC_IN;
        if (!is_protected && is_up)
            return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "the shard of %s:%u has no in-sync replica",
                                              node->host, node->port);
        if (!is_up || !node->primary) continue;
        if (!first) first = probe;
        if (!kw_node_info_reads_dumps(&first->info, &probe->info) ||
            !kw_node_info_reads_dumps(&probe->info, &first->info))
            return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY,
                                              "the shards have different DUMP formats. Finish the upgrade first");
    }
    return true;
}

bool kw_family_mover_check_cluster(struct kw_family_mover *mover) {
    const struct kw_meta_state *state = kw_family_mover_state(mover);
    if (kw_meta_state_map(state)->node_count == 0)
        return kw_family_mover_check_fail(mover, KW_FAMILY_FAILED,
                                          "no cluster is attached, so the families are static");
    if (kw_operations_is_migrating(state))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "a slot migration is in progress");
    if (kw_family_mover_record_version(mover, KW_RESTORE_KEY))
        return kw_family_mover_check_fail(mover, KW_FAMILY_BUSY, "a restore has not finished");
    return check_nodes(mover, kw_meta_state_map(state));
}

/*
 * A shard keeps its originals until the end, and other writes can fill it too. One that is giving up keys may always
 * take a few copies, so that a family can leave a full shard in small steps.
 */
static bool check_memory(struct kw_family_mover *mover, const struct kw_family_shard *shard) {
    enum { PEAK_PERCENT = 95, FEW_PER_MILLE = 5 };
    const struct kw_probe *probe = kw_failover_node_probe(mover->round.failover, shard->primary.id);
    unsigned percent = mover->request->fields.max_memory_percent ? mover->request->fields.max_memory_percent : 90;
    long long incoming = (long long)shard->incoming_bytes, gain = incoming - (long long)shard->progress.bytes;
    long long limit = probe ? probe->info.maxmemory : 0;
    if (!limit || (gain <= 0 && incoming <= limit / 1000 * FEW_PER_MILLE)) return true;
    bool has_begun = mover->stage != KW_STAGE_PREPARE;
    if (has_begun || gain <= 0 || probe->info.used_memory + gain <= limit / 100 * percent) {
        percent = PEAK_PERCENT;
        if ((has_begun ? shard->used_memory : probe->info.used_memory + incoming) <= limit / 100 * percent) return true;
    }
    return kw_family_mover_check_fail(mover, KW_FAMILY_TOO_LARGE,
                                      "%s:%u would have less than %u%% of its maxmemory free", shard->primary.host,
                                      shard->primary.port, 100 - percent);
}

/* Checks whether the change is worth making, by the request's own measure. */
static bool check_purpose(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    const struct kw_family_request *request = &mover->request->fields;
    bool is_enough = !found->is_done || mover->phase != KW_NODES_SCANNING;
    for (unsigned i = 0; i < mover->round.count; i++)
        is_enough |= mover->round.shards[i].progress.bytes >= request->min_shard_bytes;
    return is_enough || kw_family_mover_check_fail(mover, KW_FAMILY_FAILED,
                                                   "they are too small to be the reason why a shard is filling up");
}

bool kw_family_mover_check_overdue(const struct kw_family_mover *mover, const struct kw_family_progress *found) {
    enum { BASE_MS = 120 * 1000, BYTES_PER_MS = 100 }; /* a small fraction of the usual speed */
    return mover->stage == KW_STAGE_COPY && kw_clock_ms() - mover->recorded_ms > BASE_MS + found->bytes / BYTES_PER_MS;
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
