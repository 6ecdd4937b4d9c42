/*
 * `keyway-cli rebalance`: evens out the shards. The metadata leader plans a rebalance by slot count. For other metrics,
 * this command measures each slot, builds the plan, and submits it with KEYWAY RESHARD SLOTS. The default, which
 * combines the metrics, is in auto_balance.c.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/connect/node_pool.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/lib/url.h"
#include "cli/manage/auto_balance.h"
#include "cli/manage/migration.h"
#include "cli/manage/slot_costs.h"
#include "cluster/migration/rebalance.h"
#include "cluster/redis_reply.h"

/* ---- Measuring the slots */

enum cost { COST_AUTO, COST_SLOTS, COST_KEYS, COST_BYTES, COST_LOAD, COSTS };

enum { SHARD_SAMPLES_PRECISE = 1600 }; /* with fewer per shard, the sampling error exceeds the tolerance of 10% */

static bool measure_load(struct kw_cli_node_pool *pool, struct kw_slot_costs *costs) {
    struct kw_cli_load_quality load = kw_cli_slot_costs_load(costs, pool);
    if (!load.is_complete)
        return kw_report_error("Cannot rebalance by load: it needs the samples of every proxy. No slots were migrated. "
                               "Check the proxies with `keyway-cli status`. A dead proxy is listed for 30 seconds.");
    if (load.is_idle)
        return kw_report_error("Cannot rebalance by load: the proxies are almost idle. Try again under typical load, "
                               "or pass --by keys or --by bytes.");
    if (load.samples < (double)pool->shard_count * SHARD_SAMPLES_PRECISE)
        kw_report_progress("The proxies have only %.0f samples, so the plan corrects only large differences in load.",
                           load.samples);
    return true;
}

/* Fills in the zeroed `costs`. Returns false after reporting an error, such as an unreachable primary or proxy. */
static bool measure_costs(struct kw_cli_context *cli, enum cost metric, struct kw_slot_costs *costs) {
    if (kw_cli_node_pool_report_unreachable(&cli->pool)) return false;
    if (metric == COST_LOAD) return measure_load(&cli->pool, costs);

    struct kw_cli_migration_size *size = kw_calloc(1, sizeof(*size));
    const char *failed = kw_cli_slot_costs_sizes(size, &cli->cluster);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        costs->slots[slot] = metric == COST_BYTES ? size->slots[slot].bytes : size->slots[slot].keys;
    kw_free(size);
    if (failed == NULL) return true;
    return kw_report_error("Cannot measure the keys on node %s, so no slots were migrated. Run `keyway-cli doctor`.",
                           failed);
}

/* ---- Command line */

enum { WEIGHTS_MAX = KW_TOPO_NODES_MAX };

static const struct {
    const char *name;
    const char *title; /* column title */
    unsigned percent;  /* tolerated deviation from a shard's share, since measurements vary */
} costs_table[COSTS] = {
    [COST_AUTO] = {"auto", NULL, 0},       [COST_SLOTS] = {"slots", ">SLOTS", 0}, [COST_KEYS] = {"keys", ">KEYS", 2},
    [COST_BYTES] = {"bytes", ">BYTES", 2}, [COST_LOAD] = {"load", ">LOAD", 10},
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
    return kw_report_error("Invalid --by value '%s'. Use auto, slots, keys, bytes or load.", value);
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
    {"by", "METRIC", "Balance by auto, slots, keys, bytes or load (default: auto, or slots with --weights)",
     .parse = parse_metric},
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
};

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

/* Prints each shard's share of the total cost before and after the migration. */
static void shares_print(const struct plan *plan, const struct kw_cli_cluster *cluster, const char *title) {
    struct kw_cli_table table = {.titles = {"#", "PRIMARY", title, ">AFTER"}};
    uint64_t all = kw_cli_slot_costs_sum(&plan->costs, NULL);
    for (unsigned i = 0; i < plan->count; i++) {
        uint64_t now = kw_cli_slot_costs_sum(&plan->costs, &plan->shards[i].slots), after = now;
        for (unsigned l = 0; l < plan->op.transfer_count; l++) {
            const struct kw_migration_transfer *leg = &plan->op.transfers[l];
            if (strcmp(leg->to, plan->shards[i].id) == 0) after += kw_cli_slot_costs_sum(&plan->costs, &leg->slots);
            if (strcmp(leg->from, plan->shards[i].id) == 0) after -= kw_cli_slot_costs_sum(&plan->costs, &leg->slots);
        }
        const redisReply *primary = kw_cli_cluster_by_id(cluster, plan->shards[i].id);
        size_t number = kw_cli_cluster_shard_number(primary);
        KW_CLI_ROW(&table, number > 0 ? KW_CLI_NUMBER(number) : "new", kw_redis_reply_map_string(primary, "address"),
                   KW_CLI_PERCENT(now, all), KW_CLI_PERCENT(after, all));
    }
    kw_cli_table_output(&table, 0);
    (void)puts("");
}

/* Plans the next migration, and again if it has slots to avoid. Returns false if the shards are balanced. */
static bool plan_next(struct kw_cli_meta_link *link, struct plan *plan) {
    kw_rebalance_apply(plan->shards, plan->count, &plan->op);
    do {
        for (unsigned i = 0; i < plan->count; i++) plan->shards[i].avoided = kw_cli_migration.avoided;
        kw_migration_op_deinit(&plan->op);
        kw_rebalance_costs(&plan->op, plan->shards, plan->count, &plan->costs, costs_table[request.by].percent);
        if (plan->op.transfer_count == 0) return false;
        kw_cli_migration_set_transfers(&plan->op);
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

static int by_costs(struct kw_cli_context *cli) {
    struct plan *plan = kw_calloc(1, sizeof(*plan));
    int code = KW_EXIT_FAILED;
    plan->shards = kw_cli_slot_costs_shards(&cli->cluster, &plan->count);
    if (apply_weights(plan, cli) && measure_costs(cli, request.by, &plan->costs))
        code = run_migrations(cli->meta, cli, plan);
    kw_migration_op_deinit(&plan->op);
    kw_free(plan->shards);
    kw_free(plan);
    return code;
}

/* ---- Command */

static int run(struct kw_cli_context *cli) {
    int code = KW_EXIT_FAILED;
    if (request.by == COST_AUTO && request.weight_count == 0)
        code = kw_cli_auto_balance(cli);
    else if (request.by == COST_AUTO || request.by == COST_SLOTS)
        code = by_slots(cli->meta, cli);
    else if (kw_cli_command_open_node_pool(cli, false))
        code = by_costs(cli);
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
