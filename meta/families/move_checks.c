/* Decides whether a family change may go on: the state of the cluster, the memory of its shards, and the length of the
 * pause. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/restore.h"
#include "meta/families/move_internal.h"
#include "meta/state/operations.h"

enum {
    KEY_BYTES_MAX = 256 << 20,
    PAUSE_BASE_MS = 40, /* the fixed steps; the nodes estimate the cost of the keys */
    KEY_SHARE = 4,      /* the pause limit, divided by the limit for one key */
};

bool kw_mover_reject(struct kw_family_mover *mover, enum kw_family_status status, const char *text, ...) {
    va_list args;
    va_start(args, text);
    vsnprintf(mover->error, sizeof(mover->error), text, args);
    va_end(args);
    mover->outcome.status = status;
    mover->outcome.error = mover->error;
    return false;
}

/* Call it after kw_mover_reject(). */
static bool kw_mover_unless_forced(struct kw_family_mover *mover) {
    mover->outcome.needs_force = true;
    return false;
}

uint64_t kw_mover_pause_limit_ms(const struct kw_family_mover *mover) {
    return mover->request ? mover->request->fields.max_pause_ms : 0;
}

uint64_t kw_mover_key_limit_us(const struct kw_family_mover *mover) {
    return kw_mover_pause_limit_ms(mover) ? kw_mover_pause_limit_ms(mover) * 1000 / KEY_SHARE : INT64_MAX;
}

static bool check_nodes(struct kw_family_mover *mover, const struct kw_map *map) {
    const struct kw_probe *first = NULL;
    for (const struct kw_map_node *node = map->nodes; node && node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_probe(mover->options.failover, node->id);
        bool is_up = probe && probe->health == KW_HEALTH_UP && probe->info_ms, is_protected = node->primary;
        if (is_up && !probe->info.has_module) {
            return kw_mover_reject(mover, KW_FAMILY_FAILED,
                                   "%s:%u has not loaded the Keyway module, so the families are static (see "
                                   "docs/deploy/module.md)",
                                   node->host, node->port);
        }
        for (unsigned i = 0; i < map->node_count && !is_protected; i++)
            is_protected = map->nodes[i].primary_index == node->primary_index && map->nodes[i].sync == KW_SYNC_IN;
        if (!is_protected && is_up)
            return kw_mover_reject(mover, KW_FAMILY_BUSY, "the shard of %s:%u has no in-sync replica", node->host,
                                   node->port);
        if (!is_up || !node->primary) continue;
        if (!first) first = probe;
        if (!kw_node_info_reads_dumps(&first->info, &probe->info) ||
            !kw_node_info_reads_dumps(&probe->info, &first->info))
            return kw_mover_reject(mover, KW_FAMILY_BUSY,
                                   "the shards have different DUMP formats. Finish the upgrade first");
    }
    return true;
}

bool kw_mover_check_cluster(struct kw_family_mover *mover) {
    const struct kw_meta_state *state = kw_mover_state(mover);
    if (kw_meta_state_map(state)->node_count == 0)
        return kw_mover_reject(mover, KW_FAMILY_FAILED, "no cluster is attached, so the families are static");
    if (kw_operations_is_migrating(state))
        return kw_mover_reject(mover, KW_FAMILY_BUSY, "a slot migration is in progress");
    if (kw_mover_version(mover, KW_RESTORE_KEY))
        return kw_mover_reject(mover, KW_FAMILY_BUSY, "a restore has not finished");
    return check_nodes(mover, kw_meta_state_map(state));
}

static long long gain_of(const struct kw_family_shard *shard) {
    return (long long)shard->incoming_bytes - (long long)shard->progress.bytes;
}

static unsigned memory_limit_percent(const struct kw_family_mover *mover) {
    return mover->request->fields.max_memory_percent ? mover->request->fields.max_memory_percent : 90;
}

static bool reject_full(struct kw_family_mover *mover, const struct kw_family_shard *shard) {
    return kw_mover_reject(mover, KW_FAMILY_TOO_LARGE, "%s:%u would have less than %u%% of its maxmemory free",
                           shard->primary.host, shard->primary.port, 100 - memory_limit_percent(mover));
}

static bool check_memory(struct kw_family_mover *mover) {
    const struct kw_family_round *round = &mover->round;
    for (const struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        const struct kw_probe *probe = kw_failover_probe(mover->options.failover, shard->primary.id);
        if (gain_of(shard) > 0 && probe && probe->info.maxmemory &&
            probe->info.used_memory + gain_of(shard) > probe->info.maxmemory / 100 * memory_limit_percent(mover))
            return reject_full(mover, shard);
    }
    return true;
}

bool kw_mover_check_purpose(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    const struct kw_family_request *request = &mover->request->fields;
    bool is_enough = !found->is_scanned || mover->step != KW_MOVER_SCANNING;
    for (unsigned i = 0; i < mover->round.count; i++)
        is_enough |= mover->round.shards[i].progress.bytes >= request->min_shard_bytes;
    if (request->max_keys && found->keys > request->max_keys)
        return kw_mover_reject(mover, KW_FAMILY_FAILED, "the family still has keys");
    return is_enough ||
           kw_mover_reject(mover, KW_FAMILY_FAILED, "they are too small to be the reason why a shard is filling up");
}

/*
 * Other writes can fill a shard during the move, and it would then evict keys. A batch needs room for its command, its
 * values and the replication stream. A change that is resumed or reversed has no request, and always completes.
 */
bool kw_mover_check_batch(struct kw_family_mover *mover) {
    const struct kw_family_round *round = &mover->round;
    for (const struct kw_family_shard *shard = round->shards; shard && shard < round->shards + round->count; shard++) {
        if (mover->request && gain_of(shard) > 0 && shard->maxmemory &&
            shard->used_memory + 3 * (long long)shard->restores.bytes.len > shard->maxmemory / 20 * 19)
            return reject_full(mover, shard);
    }
    return true;
}

static bool reject_long_pause(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    kw_mover_reject(mover, KW_FAMILY_TOO_LARGE,
                    "at least %" PRIu64 " keys (%" PRIu64 " MB) would pause for more than %" PRIu64 " ms", found->keys,
                    found->bytes >> 20, kw_mover_pause_limit_ms(mover));
    return kw_mover_unless_forced(mover);
}

bool kw_mover_check_largest_key(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    if (found->highest_cost_us <= kw_mover_key_limit_us(mover)) return true;
    kw_mover_reject(mover, KW_FAMILY_TOO_LARGE,
                    "a key is so large that it would block its node for more than %" PRIu64 " ms",
                    kw_mover_key_limit_us(mover) / 1000);
    return kw_mover_unless_forced(mover);
}

bool kw_mover_check_keys(struct kw_family_mover *mover, const struct kw_family_progress *found) {
    uint64_t limit_ms = kw_mover_pause_limit_ms(mover);
    struct kw_family_outcome *outcome = &mover->outcome;
    *outcome = (struct kw_family_outcome){.keys = found->keys, .bytes = found->bytes};
    outcome->pause_ms = PAUSE_BASE_MS + found->cost_us / 1000;
    mover->largest = found->largest;
    if (limit_ms && mover->round.conflict[0]) {
        kw_mover_reject(mover, KW_FAMILY_FAILED, "%s", mover->round.conflict);
        return kw_mover_unless_forced(mover);
    }
    if (found->largest > KEY_BYTES_MAX)
        return kw_mover_reject(mover, KW_FAMILY_TOO_LARGE, "a key is larger than %d MB", KEY_BYTES_MAX >> 20);
    if (!kw_mover_check_largest_key(mover, found)) return false;
    return limit_ms && outcome->pause_ms > limit_ms ? reject_long_pause(mover, found) : check_memory(mover);
}

bool kw_mover_check_pause(struct kw_family_mover *mover, const struct kw_family_progress *left) {
    struct kw_family_forecast forecast = kw_family_round_forecast(&mover->round);
    uint64_t now = kw_clock_ms(), limit_ms = kw_mover_pause_limit_ms(mover), back_ms = PAUSE_BASE_MS + forecast.back_ms;
    uint64_t finish_ms = forecast.finish_ms + (mover->failing_ms ? now - mover->failing_ms : 0);
    if (!limit_ms || now - mover->paused_ms + back_ms < limit_ms || finish_ms <= back_ms) return true;
    if (mover->failing_ms) {
        char failure[sizeof(mover->error)];
        memcpy(failure, mover->error, sizeof(failure));
        return kw_mover_reject(mover, KW_FAMILY_BUSY, "%s", failure);
    }
    if (forecast.best_total_ms > limit_ms) return reject_long_pause(mover, left);
    kw_mover_reject(mover, KW_FAMILY_BUSY,
                    "a slow node, replica or transaction would have paused the keys for more than %" PRIu64 " ms",
                    limit_ms);
    return kw_mover_unless_forced(mover);
}
