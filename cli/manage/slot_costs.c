/*
 * Keys and bytes come from a script that runs on all primaries in parallel. Each call measures a small batch of slots,
 * so no node blocks for long.
 *
 * Load comes from the proxies' samples of key accesses. CLUSTER SLOT-STATS is no substitute: older servers lack it, and
 * it charges no CPU time for a script without a shebang (findings/slot-stats-miss-scripts.sh).
 */
#include "cli/manage/slot_costs.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/inspect/hot.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/embedded.h"

enum { BATCH = 64, SAMPLES_MIN = 100 };
enum { SHARD_SAMPLES_PRECISE = 1600 }; /* with fewer per shard, the sampling error exceeds the tolerance of 10% */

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
    bool good = kw_redis_len(reply) == batch->count;
    for (unsigned i = 0; good && i < batch->count; i++)
        costs[batch->slots[i]] = (uint64_t)kw_redis_int(kw_redis_at(reply, i), 0);
    if (!good && reply != NULL)
        kw_report_error("Cannot count the keys on node %s: %s", node->topo->addr,
                        kw_redis_error(reply, "unexpected reply"));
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

/* ---- Load */

struct load {
    struct kw_slot_costs *costs; /* borrowed; in accesses per 1,000 seconds */
    double samples, total, variance;
};

/* The proxies report on periods of different lengths, so a sample of one that has just started weighs more. */
static void add_load(void *ctx, const redisReply *row) {
    struct load *load = ctx;
    long long slot = kw_redis_map_int(row, "slot", -1), uses = kw_redis_map_int(row, "uses", 0);
    long long samples = kw_redis_map_int(row, "samples", 0), period_ms = kw_redis_map_int(row, "period_ms", 0);
    if (slot < 0 || slot >= KW_SLOT_COUNT || uses <= 0 || samples <= 0 || period_ms <= 0) return;
    double rate = (double)uses * 1e6 / (double)period_ms;
    load->costs->slots[slot] += (uint64_t)rate;
    load->samples += (double)samples;
    load->total += rate;
    load->variance += rate * rate / (double)samples;
}

static bool measure_load(struct kw_cli_node_pool *pool, struct kw_slot_costs *costs) {
    struct load load = {.costs = costs};
    unsigned missing, responded = kw_cli_hot_query(pool, NULL, "HOTSLOTS", KW_SLOT_COUNT, add_load, &load, &missing);
    if (missing > 0 || responded == 0) {
        kw_report_error("Cannot rebalance by load: it needs the samples of every proxy. No slots were migrated. Check "
                        "the proxies with `keyway-cli status`. A dead proxy is listed for 30 seconds.");
        return false;
    }
    if (load.samples < SAMPLES_MIN) {
        kw_report_error("Cannot rebalance by load: the proxies are almost idle. Try again under typical load, or pass "
                        "--by keys or --by bytes.");
        return false;
    }
    if (load.samples < (double)pool->shard_count * SHARD_SAMPLES_PRECISE)
        kw_report_progress("The proxies have only %.0f samples, so the plan corrects only large differences in load.",
                           load.samples);
    costs->sample = (uint64_t)(load.variance / load.total);
    return true;
}

bool kw_cli_slot_costs(struct kw_cli_node_pool *pool, enum kw_cli_cost metric, struct kw_slot_costs *costs) {
    bool good = false;
    memset(costs, 0, sizeof(*costs));
    switch (metric) {
    case KW_CLI_COST_KEYS: good = measure_keys(pool, "0", costs->slots); break;
    case KW_CLI_COST_BYTES: good = measure_keys(pool, "10", costs->slots); break;
    case KW_CLI_COST_LOAD: good = measure_load(pool, costs); break;
    default: break;
    }
    return !kw_cli_node_pool_report_unreachable(pool) && good;
}
