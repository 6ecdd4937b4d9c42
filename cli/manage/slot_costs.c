/*
 * Keys and bytes come from the primaries, and load comes from the proxies' samples of key accesses. CLUSTER SLOT-STATS
 * is no substitute: older servers lack it, and it charges no CPU time for a script without a shebang.
 */
#include "cli/manage/slot_costs.h"

#include <stdlib.h>

#include "base/alloc.h"
#include "cli/inspect/hot_samples.h"
#include "cluster/redis_reply.h"

/* ---- Shards and their keys */

static struct kw_slot_set slots_of(const redisReply *shard) {
    struct kw_slot_set slots = {0};
    KW_REDIS_REPLY_FOREACH (range, kw_redis_reply_map_get(shard, "slots")) {
        long long first = kw_redis_reply_int(kw_redis_reply_at(range, 0), 0);
        long long last = kw_redis_reply_int(kw_redis_reply_at(range, 1), -1);
        kw_slot_set_add_range(&slots, first, last);
    }
    return slots;
}

/* Sorts the shards by their lowest slots, with those that have no slots last. */
static int by_first_slot(const void *a, const void *b) {
    const struct kw_rebalance_shard *one = a, *other = b;
    int difference = (int)kw_slot_set_next(&one->slots, 0) - (int)kw_slot_set_next(&other->slots, 0);
    return difference != 0 ? difference : strcmp(one->id, other->id);
}

struct kw_rebalance_shard *kw_cli_slot_costs_shards(const struct kw_cli_cluster *cluster, unsigned *count) {
    struct kw_rebalance_shard *shards = kw_calloc(kw_redis_reply_len(cluster->nodes) + 1, sizeof(*shards));
    *count = 0;
    KW_REDIS_REPLY_FOREACH (node, cluster->nodes) {
        if (!kw_cli_cluster_is_primary(node)) continue;
        struct kw_rebalance_shard shard = {.id = kw_redis_reply_map_string(node, "id")};
        shard.slots = slots_of(kw_redis_reply_find_map(cluster->shards, "primary", shard.id));
        shard.count = kw_slot_set_count(&shard.slots);
        if (shard.count > 0 || kw_redis_reply_map_int(node, "failed", 0) == 0) shards[(*count)++] = shard;
    }
    qsort(shards, *count, sizeof(*shards), by_first_slot);
    return shards;
}

const char *kw_cli_slot_costs_sizes(struct kw_cli_migration_size *size, const struct kw_cli_cluster *cluster) {
    struct kw_cli_migration_size_source source = {.total_slots = KW_SLOT_COUNT, .is_thorough = true};
    KW_REDIS_REPLY_FOREACH (shard, cluster->shards) {
        source.address = kw_redis_reply_map_string(shard, "address");
        if (!kw_cli_migration_size_measure(size, &source, slots_of(shard))) return source.address;
    }
    return NULL;
}

uint64_t kw_cli_slot_costs_sum(const struct kw_slot_costs *costs, const struct kw_slot_set *slots) {
    uint64_t sum = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (slots == NULL || kw_slot_set_has(slots, slot)) sum += costs->slots[slot];
    }
    return sum;
}

/* ---- Load */

struct load {
    struct kw_slot_costs *costs; /* borrowed; in accesses per 1,000 seconds */
    double samples, total, variance;
};

/* The proxies report on periods of different lengths, so a sample of one that has just started weighs more. */
static void add_load(void *ctx, const redisReply *row) {
    struct load *load = ctx;
    long long slot = kw_redis_reply_map_int(row, "slot", -1), uses = kw_redis_reply_map_int(row, "uses", 0);
    long long samples = kw_redis_reply_map_int(row, "samples", 0),
              period_ms = kw_redis_reply_map_int(row, "period_ms", 0);
    if (slot < 0 || slot >= KW_SLOT_COUNT || uses <= 0 || samples <= 0 || period_ms <= 0) return;
    double rate = (double)uses * 1e6 / (double)period_ms;
    load->costs->slots[slot] += (uint64_t)rate;
    load->samples += (double)samples;
    load->total += rate;
    load->variance += rate * rate / (double)samples;
}

struct kw_cli_load_quality kw_cli_slot_costs_load(struct kw_slot_costs *costs, struct kw_cli_node_pool *pool) {
    enum { SAMPLES_MIN = 100 };
    struct load load = {.costs = costs};
    unsigned missing;
    unsigned responded = kw_cli_hot_samples_query(pool, NULL, "HOTSLOTS", KW_SLOT_COUNT, add_load, &load, &missing);
    struct kw_cli_load_quality quality = {
        .samples = load.samples,
        .is_complete = responded > 0 && missing == 0,
        .is_idle = load.samples < SAMPLES_MIN,
    };
    if (quality.is_idle)
        memset(costs, 0, sizeof(*costs));
    else
        costs->sample = (uint64_t)(load.variance / load.total);
    return quality;
}
