/*
 * Runs a script on all primaries in parallel. Each call measures a small batch of slots, so no node blocks for long.
 *
 * Only Valkey 8 tracks CPU time per slot, and only if that is enabled. Otherwise, a node's CPU time is assumed to be
 * spread evenly across its keys.
 */
#include "cli/manage/slot_costs.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "lua/scripts/embedded.h"

enum { BATCH = 64, SAMPLE_MS = 3000, IDLE_PERCENT = 1, SECOND_US = 1000000 };

struct batch {
    unsigned at, count;
    unsigned slots[BATCH];
};

static bool batch_send(struct kw_cli_node_pool *pool, unsigned shard, struct batch *batch, const char *sample_size) {
    char numbers[BATCH][8];
    const char *argv[BATCH + 4] = {"EVAL", kw_lua_checks_slot_costs, "0", sample_size};
    struct kw_cli_pool_node *node = &pool->nodes[pool->primaries[shard]];
    batch->count = 0;
    for (; batch->at < KW_SLOT_COUNT && batch->count < BATCH; batch->at++) {
        if (pool->topology->owner[batch->at] != (int)pool->primaries[shard]) continue;
        (void)snprintf(numbers[batch->count], sizeof(numbers[0]), "%u", batch->at);
        argv[4 + batch->count] = numbers[batch->count];
        batch->slots[batch->count++] = batch->at;
    }
    if (batch->count == 0 || node->link == NULL) return false;
    (void)redisAppendCommandArgv(node->link, (int)(4 + batch->count), argv, NULL);
    kw_cli_pool_node_flush(node);
    return true;
}

static bool batch_read(struct kw_cli_node_pool *pool, unsigned shard, const struct batch *batch, uint64_t *costs) {
    struct kw_cli_pool_node *node = &pool->nodes[pool->primaries[shard]];
    redisReply *reply = kw_cli_pool_node_reply(node);
    bool good = kw_cli_list_len(reply) == batch->count;
    for (unsigned i = 0; good && i < batch->count; i++)
        costs[batch->slots[i]] = (uint64_t)kw_cli_reply_int(kw_cli_list_at(reply, i), 0);
    if (!good && reply != NULL)
        kw_report_error("Cannot count the keys on node %s: %s", node->topo->addr,
                        reply->type == REDIS_REPLY_ERROR ? reply->str : "unexpected reply");
    freeReplyObject(reply);
    return good;
}

static bool measure_keys(struct kw_cli_node_pool *pool, const char *sample_size, uint64_t *costs) {
    struct batch *batches = kw_calloc(pool->shard_count + 1, sizeof(*batches));
    bool *sent = kw_calloc(pool->shard_count + 1, sizeof(*sent));
    bool good = true;
    for (bool more = true; more && good;) {
        more = false;
        for (unsigned i = 0; i < pool->shard_count; i++) {
            sent[i] = batch_send(pool, i, &batches[i], sample_size);
            more = more || sent[i];
        }
        for (unsigned i = 0; i < pool->shard_count; i++)
            good = (!sent[i] || batch_read(pool, i, &batches[i], costs)) && good;
    }
    kw_free(batches);
    kw_free(sent);
    return good;
}

/* ---- CPU time */

/* Adds each slot's CPU time, multiplied by `sign`, to `costs`. Returns false if no node tracks it. */
static bool add_slot_times(struct kw_cli_node_pool *pool, int sign, uint64_t *costs) {
    bool counted = false;
    redisReply **replies = kw_cli_node_pool_broadcast(pool, "CLUSTER SLOT-STATS SLOTSRANGE 0 16383");
    for (unsigned i = 0; i < pool->shard_count; i++) {
        const redisReply *rows = replies[pool->primaries[i]];
        for (size_t r = 0; r < kw_cli_list_len(rows); r++) {
            const redisReply *row = kw_cli_list_at(rows, r), *us = kw_cli_map_get(kw_cli_list_at(row, 1), "cpu-usec");
            long long slot = kw_cli_reply_int(kw_cli_list_at(row, 0), -1);
            if (us == NULL || slot < 0 || slot >= KW_SLOT_COUNT) continue;
            costs[slot] += (uint64_t)(sign * kw_cli_reply_int(us, 0));
            counted = true;
        }
    }
    kw_cli_node_pool_free_replies(pool, replies);
    return counted;
}

static void add_node_times(struct kw_cli_node_pool *pool, int sign, uint64_t *times) {
    redisReply **replies = kw_cli_node_pool_broadcast(pool, "INFO cpu");
    for (unsigned i = 0; i < pool->shard_count; i++)
        times[i] += (uint64_t)(sign * (long long)(kw_cli_info_cpu_s(kw_cli_reply_text(replies[pool->primaries[i]])) *
                                                  SECOND_US));
    kw_cli_node_pool_free_replies(pool, replies);
}

static void spread(const struct kw_cli_node_pool *pool, const uint64_t *times, uint64_t *costs) {
    for (unsigned i = 0; i < pool->shard_count; i++) {
        int owner = (int)pool->primaries[i];
        uint64_t keys = 0;
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
            keys += pool->topology->owner[slot] == owner ? costs[slot] : 0;
        for (unsigned slot = 0; slot < KW_SLOT_COUNT && keys > 0; slot++) {
            if (pool->topology->owner[slot] == owner)
                costs[slot] = (uint64_t)((double)times[i] * 1000 * (double)costs[slot] / (double)keys);
        }
    }
}

static bool measure_load(struct kw_cli_node_pool *pool, uint64_t *costs) {
    uint64_t *times = kw_calloc(pool->shard_count + 1, sizeof(*times));
    uint64_t all = 0;
    bool good = true;
    add_node_times(pool, -1, times);
    bool counted = add_slot_times(pool, -1, costs);
    kw_process_pause_ms(SAMPLE_MS);
    add_node_times(pool, 1, times);
    if (counted) {
        (void)add_slot_times(pool, 1, costs);
    } else {
        good = measure_keys(pool, "0", costs);
        spread(pool, times, costs);
    }
    for (unsigned i = 0; i < pool->shard_count; i++) all += times[i];
    if (good && all * 100 < (uint64_t)pool->shard_count * SAMPLE_MS * 1000 * IDLE_PERCENT) {
        kw_report_error("Cannot rebalance by load: the nodes are almost idle. Try again under typical load, or pass "
                        "--by keys or --by bytes.");
        good = false;
    }
    kw_free(times);
    return good;
}

bool kw_cli_slot_costs(struct kw_cli_node_pool *pool, enum kw_cli_cost metric, uint64_t costs[KW_SLOT_COUNT]) {
    bool good = false;
    memset(costs, 0, KW_SLOT_COUNT * sizeof(*costs));
    switch (metric) {
    case KW_CLI_COST_KEYS: good = measure_keys(pool, "0", costs); break;
    case KW_CLI_COST_BYTES: good = measure_keys(pool, "10", costs); break;
    case KW_CLI_COST_LOAD: good = measure_load(pool, costs); break;
    default: break;
    }
    return !kw_cli_node_pool_report_unreachable(pool) && good;
}
