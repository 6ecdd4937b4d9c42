/*
 * `keyway-cli rebalance`: evens out the shards. The metadata leader plans a rebalance by slot count. For other metrics,
 * this command measures each slot, builds the plan, and submits it with KEYWAY RESHARD SLOTS.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/connect/node_pool.h"
#include "cli/inspect/hot_samples.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/lib/url.h"
#include "cli/manage/migration.h"
#include "cluster/migration/rebalance.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/embedded.h"

/* ---- Measuring the slots */

/*
 * Keys and bytes come from a script that runs on all primaries in parallel. Each call measures a small batch of slots,
 * so no node blocks for long.
 *
 * Load comes from the proxies' samples of key accesses. CLUSTER SLOT-STATS is no substitute: older servers lack it, and
 * it charges no CPU time for a script without a shebang (findings/slot-stats-miss-scripts.sh).
 */

enum cost { COST_SLOTS, COST_KEYS, COST_BYTES, COST_LOAD, COSTS };

enum { BATCH = 64, SAMPLES_MIN = 100 };
enum { SHARD_SAMPLES_PRECISE = 1600 }; /* with fewer per shard, the sampling error exceeds the tolerance of 10% */

struct batch {
    unsigned at, count;
    unsigned slots[BATCH];
};

static bool batch_send(struct kw_cli_node_pool *pool, unsigned shard, struct batch *batch, const char *sample_size) {
    KW_ASSERT(shard < pool->shard_count);
    char numbers[BATCH][8];
    const char *argv[BATCH + 4] = {"EVAL", kw_lua_checks_slot_costs, "0", sample_size};
    struct kw_cli_pool_node *node = &pool->nodes[pool->primaries[shard]];
    batch->count = 0;
    if (node->link == NULL) return false;
    for (; batch->at < KW_SLOT_COUNT && batch->count < BATCH; batch->at++) {
        if (pool->topology->owner[batch->at] != (int)pool->primaries[shard]) continue;
        (void)snprintf(numbers[batch->count], sizeof(numbers[0]), "%u", batch->at);
        argv[4 + batch->count] = numbers[batch->count];
        batch->slots[batch->count++] = batch->at;
    }
    if (batch->count == 0) return false;
    (void)redisAppendCommandArgv(node->link, (int)(4 + batch->count), argv, NULL);
    kw_cli_node_pool_flush(node);
    return true;
}

static bool batch_read(struct kw_cli_node_pool *pool, unsigned shard, const struct batch *batch, uint64_t *costs) {
    struct kw_cli_pool_node *node = &pool->nodes[pool->primaries[shard]];
    redisReply *reply = kw_cli_node_pool_reply(node);
    bool good = kw_redis_reply_len(reply) == batch->count;
    for (unsigned i = 0; good && i < batch->count; i++)
        costs[batch->slots[i]] = (uint64_t)kw_redis_reply_int(kw_redis_reply_at(reply, i), 0);
    if (!good && reply != NULL)
        kw_report_error("Cannot count the keys on node %s: %s", node->topo->addr,
                        kw_redis_reply_error(reply, "unexpected reply"));
    freeReplyObject(reply);
    return good;
}

static bool measure_keys(struct kw_cli_node_pool *pool, const char *sample_size, uint64_t *costs) {
    struct batch *batches = kw_calloc(pool->shard_count + 1, sizeof(*batches));
    bool good = true;
    for (bool more = true; more && good;) {
        more = false;
        for (unsigned i = 0; i < pool->shard_count; i++) more |= batch_send(pool, i, &batches[i], sample_size);
        for (unsigned i = 0; i < pool->shard_count; i++)
            good &= batches[i].count == 0 || batch_read(pool, i, &batches[i], costs);
    }
    kw_free(batches);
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

static bool measure_load(struct kw_cli_node_pool *pool, struct kw_slot_costs *costs) {
    struct load load = {.costs = costs};
    unsigned missing,
        responded = kw_cli_hot_samples_query(pool, NULL, "HOTSLOTS", KW_SLOT_COUNT, add_load, &load, &missing);
    if (missing > 0 || responded == 0)
        return kw_report_error("Cannot rebalance by load: it needs the samples of every proxy. No slots were migrated. "
                               "Check the proxies with `keyway-cli status`. A dead proxy is listed for 30 seconds.");
    if (load.samples < SAMPLES_MIN)
        return kw_report_error("Cannot rebalance by load: the proxies are almost idle. Try again under typical load, "
                               "or pass --by keys or --by bytes.");
    if (load.samples < (double)pool->shard_count * SHARD_SAMPLES_PRECISE)
        kw_report_progress("The proxies have only %.0f samples, so the plan corrects only large differences in load.",
                           load.samples);
    costs->sample = (uint64_t)(load.variance / load.total);
    return true;
}

/*
 * Fills in the zeroed `costs`. Load is the rate of key accesses in the last minute, and bytes are estimated from a few
 * keys of each slot. Returns false after reporting an error, such as an unreachable primary or proxy.
 */
static bool measure_costs(struct kw_cli_node_pool *pool, enum cost metric, struct kw_slot_costs *costs) {
    KW_ASSERT(metric != COST_SLOTS); /* the metadata leader plans that */
    bool good = metric == COST_LOAD ? measure_load(pool, costs)
                                    : measure_keys(pool, metric == COST_BYTES ? "10" : "0", costs->slots);
    return !kw_cli_node_pool_report_unreachable(pool) && good;
}

/* ---- Command line */

enum { WEIGHTS_MAX = KW_TOPO_NODES_MAX };

static const struct {
    const char *name;
    const char *title; /* column title */
    unsigned percent;  /* tolerated deviation from a shard's share, since measurements vary */
} costs_table[COSTS] = {
    [COST_SLOTS] = {"slots", ">SLOTS", 0},
    [COST_KEYS] = {"keys", ">KEYS", 2},
    [COST_BYTES] = {"bytes", ">BYTES", 2},
    [COST_LOAD] = {"load", ">LOAD", 10},
};

struct weight {
    char *name;       /* owned; identifies the shard */
    const char *node; /* `name`, or its address if it is a URL */
    const char *text; /* the weight as text; part of the allocation of `name` */
    unsigned weight;
};

static struct {
    enum cost by;
    struct weight weights[WEIGHTS_MAX];
    unsigned weight_count;
} request;

static bool parse_metric(const char *value) {
    for (unsigned i = 0; i < COSTS; i++) {
        if (strcmp(value, costs_table[i].name) != 0) continue;
        request.by = (enum cost)i;
        return true;
    }
    return kw_report_error("Invalid --by value '%s'. Use slots, keys, bytes or load.", value);
}

static bool parse_weights(const char *value) {
    while (*value != '\0') {
        size_t len = strcspn(value, ",");
        const char *sign = memrchr(value, '=', len);
        struct weight *weight = &request.weights[request.weight_count];
        if (sign == NULL || request.weight_count == WEIGHTS_MAX ||
            !kw_rebalance_parse_weight(sign + 1, (size_t)(value + len - sign - 1), &weight->weight))
            return kw_report_error(
                "Invalid --weights entry '%.*s'. Use SHARD=WEIGHT with weights of up to 1000, such as 1=2,3=0.5.",
                (int)len, value);
        weight->name = kw_strndup(value, len);
        weight->name[sign - value] = '\0';
        weight->node = kw_cli_url_resolve(weight->name, KW_CLI_SERVER_NODE);
        if (weight->node == NULL) return false;
        weight->text = weight->name + (sign - value) + 1;
        request.weight_count++;
        value += len + (value[len] == ',');
    }
    return true;
}

static const struct kw_cli_option options[] = {
    {"by", "METRIC", "Balance by slots, keys, bytes or load (default: slots)", .parse = parse_metric},
    {"weights", "NODE=N,...", "Give these shards N times the normal share (default: 1 for every shard)",
     .parse = parse_weights},
    KW_CLI_MIGRATION_OPTIONS,
    KW_CLI_LOGIN_OPTION,
    {0},
};

/* ---- Balancing by slot count */

static int by_slots(struct kw_cli_meta_link *link, const struct kw_cli_context *cli) {
    kw_cli_migration_add_arg("REBALANCE");
    for (unsigned i = 0; i < request.weight_count; i++) {
        const redisReply *primary = kw_cli_cluster_require_primary(&cli->cluster, request.weights[i].node);
        if (primary == NULL) return KW_EXIT_FAILED;
        kw_cli_migration_add_arg("WEIGHT");
        kw_cli_migration_add_arg(kw_redis_reply_map_string(primary, "id"));
        kw_cli_migration_add_arg(request.weights[i].text);
    }
    return kw_cli_migration_run(link, cli);
}

/* ---- Balancing by cost */

struct plan {
    struct kw_rebalance_shard *shards; /* owned; the IDs are borrowed from the cluster */
    unsigned count;
    struct kw_slot_costs costs;
    struct kw_migration_op op; /* owned */
    struct kw_args ranges;     /* owned; the slots of each transfer, which the request borrows */
};

/* Sorts the shards by their lowest slots, with those that have no slots last. */
static int by_first_slot(const void *a, const void *b) {
    const struct kw_rebalance_shard *one = a, *other = b;
    int difference = (int)kw_slot_set_next(&one->slots, 0) - (int)kw_slot_set_next(&other->slots, 0);
    return difference != 0 ? difference : strcmp(one->id, other->id);
}

static void collect_shards(struct plan *plan, const struct kw_cli_cluster *cluster,
                           const struct kw_topology *topology) {
    plan->shards = kw_calloc(kw_redis_reply_len(cluster->nodes) + 1, sizeof(*plan->shards));
    KW_REDIS_REPLY_FOREACH (node, cluster->nodes) {
        if (!kw_cli_cluster_is_primary(node) || kw_redis_reply_map_int(node, "failed", 0) != 0) continue;
        struct kw_rebalance_shard *shard = &plan->shards[plan->count++];
        shard->id = kw_redis_reply_map_string(node, "id");
        int index = kw_topology_find_id(topology, shard->id);
        for (unsigned slot = 0; slot < KW_SLOT_COUNT && index >= 0; slot++) {
            if (topology->owner[slot] != index) continue;
            kw_slot_set_add(&shard->slots, slot);
            shard->count++;
        }
    }
    qsort(plan->shards, plan->count, sizeof(*plan->shards), by_first_slot);
}

static bool apply_weights(struct plan *plan, const struct kw_cli_context *cli) {
    for (unsigned i = 0; i < request.weight_count; i++) {
        const redisReply *primary = kw_cli_cluster_require_primary(&cli->cluster, request.weights[i].node);
        if (primary == NULL) return false;
        for (unsigned s = 0; s < plan->count; s++) {
            if (strcmp(plan->shards[s].id, kw_redis_reply_map_string(primary, "id")) != 0) continue;
            plan->shards[s].weight = request.weights[i].weight;
            plan->shards[s].draining = request.weights[i].weight == 0;
        }
    }
    return true;
}

static uint64_t cost_of(const struct plan *plan, const struct kw_slot_set *slots) {
    uint64_t cost = 0;
    unsigned slot = kw_slot_set_next(slots, 0);
    for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) cost += plan->costs.slots[slot];
    return cost;
}

/* Prints each shard's share of the total cost before and after the migration. */
static void shares_print(const struct plan *plan, const struct kw_cli_cluster *cluster, const char *title) {
    struct kw_cli_table table = {.titles = {"#", "PRIMARY", title, ">AFTER"}};
    uint64_t all = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) all += plan->costs.slots[slot];
    for (unsigned i = 0; i < plan->count; i++) {
        uint64_t now = cost_of(plan, &plan->shards[i].slots), after = now;
        for (unsigned l = 0; l < plan->op.transfer_count; l++) {
            const struct kw_migration_transfer *leg = &plan->op.transfers[l];
            if (strcmp(leg->to, plan->shards[i].id) == 0) after += cost_of(plan, &leg->slots);
            if (strcmp(leg->from, plan->shards[i].id) == 0) after -= cost_of(plan, &leg->slots);
        }
        const redisReply *primary = kw_cli_cluster_by_id(cluster, plan->shards[i].id);
        size_t number = kw_cli_cluster_shard_number(primary);
        KW_CLI_ROW(&table, number > 0 ? KW_CLI_NUMBER(number) : "new", kw_redis_reply_map_string(primary, "address"),
                   KW_CLI_PERCENT(now, all), KW_CLI_PERCENT(after, all));
    }
    kw_cli_table_output(&table, 0);
    (void)puts("");
}

static void build_request(struct plan *plan) {
    KW_ASSERT(plan->op.transfer_count > 0);
    kw_args_deinit(&plan->ranges);
    kw_cli_migration.count = 0;
    kw_cli_migration_add_arg("RESHARD");
    for (unsigned i = 0; i < plan->op.transfer_count; i++) {
        const struct kw_migration_transfer *leg = &plan->op.transfers[i];
        struct kw_str text = {0};
        kw_slot_set_print(&text, &leg->slots);
        kw_args_add_text(&plan->ranges, text.data);
        kw_str_deinit(&text);
        const char *args[] = {"SLOTS", plan->ranges.argv[i].data, "FROM", leg->from, "TO", leg->to};
        for (size_t w = 0; w < KW_ARRAY_LEN(args); w++) kw_cli_migration_add_arg(args[w]);
    }
}

/* Plans the next migration, and again if it has slots to avoid. Returns false if the shards are balanced. */
static bool plan_next(struct kw_cli_meta_link *link, struct plan *plan) {
    kw_rebalance_apply(plan->shards, plan->count, &plan->op);
    do {
        for (unsigned i = 0; i < plan->count; i++) plan->shards[i].avoided = kw_cli_migration.avoided;
        kw_migration_op_deinit(&plan->op);
        kw_rebalance_costs(&plan->op, plan->shards, plan->count, &plan->costs, costs_table[request.by].percent);
        if (plan->op.transfer_count == 0) return false;
        build_request(plan);
    } while (kw_cli_migration_avoids_more(link));
    return true;
}

static int run_migrations(struct kw_cli_meta_link *link, const struct kw_cli_context *cli, struct plan *plan) {
    for (bool due = plan_next(link, plan);;) {
        if (!cli->json) shares_print(plan, &cli->cluster, costs_table[request.by].title);
        int code = due ? kw_cli_migration_run(link, cli) : kw_cli_migration_report_none(cli);
        if (code != KW_EXIT_OK || !plan_next(link, plan)) return code;
        if (cli->json || cli->dry_run || kw_cli_migration.no_watch) {
            kw_report_progress("Another migration must follow this one, because a shard cannot send and receive "
                               "slots at once. Without --dry-run, --no-watch and --json, the command runs them all.");
            return code;
        }
    }
}

static int by_costs(struct kw_cli_node_pool *pool, const struct kw_cli_context *cli) {
    struct plan *plan = kw_calloc(1, sizeof(*plan));
    int code = KW_EXIT_FAILED;
    KW_ASSERT(pool->topology != NULL);
    collect_shards(plan, &cli->cluster, pool->topology);
    if (apply_weights(plan, cli) && measure_costs(pool, request.by, &plan->costs))
        code = run_migrations(pool->meta, cli, plan);
    kw_migration_op_deinit(&plan->op);
    kw_args_deinit(&plan->ranges);
    kw_free(plan->shards);
    kw_free(plan);
    return code;
}

/* ---- Command */

static int run(struct kw_cli_context *cli) {
    int code = KW_EXIT_FAILED;
    if (request.by == COST_SLOTS)
        code = by_slots(cli->meta, cli);
    else if (kw_cli_command_open_node_pool(cli, false))
        code = by_costs(&cli->pool, cli);
    for (unsigned i = 0; i < request.weight_count; i++) kw_free(request.weights[i].name);
    return code;
}

const struct kw_cli_command kw_cli_rebalance_command = {
    .name = "rebalance",
    .run = run,
    .options = options,
    .needs = KW_CLI_CLUSTER,
    .interrupted = KW_CLI_MIGRATION_CONTINUES,
};
