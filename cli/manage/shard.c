/*
 * `keyway-cli shard`: adds, removes or lists shards. Adding joins the new nodes and then migrates slots to them.
 * Removing migrates the slots away and then removes the nodes. Every step is idempotent, so an interrupted command can
 * be repeated.
 */
#include "cli/command/command.h"
#include "cli/connect/redis_node.h"
#include "cli/inspect/status.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/manage/auto_balance.h"
#include "cli/manage/migration.h"
#include "cli/manage/node.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_S = 3600, REPLICAS_MAX = 8 };
enum { ON_ADD = 1, ON_REMOVE = 2 };

static struct {
    const char *replicas[REPLICAS_MAX]; /* borrowed from argv */
    unsigned replica_count;
    bool empty;
} request;

static bool add_replica(const char *address) {
    if (request.replica_count == REPLICAS_MAX)
        return kw_report_error(
            "Option --replica can be passed at most %d times. Add more replicas afterward with `keyway-cli node add`.",
            REPLICAS_MAX);
    request.replicas[request.replica_count++] = address;
    return true;
}

static const struct kw_cli_option options_table[] = {
    {"replica", "HOST:PORT", "Add this empty node as a replica of the new shard. Can be repeated up to 8 times.",
     .parse = add_replica, .server = KW_CLI_SERVER_NODE, .actions = ON_ADD},
    {"empty", NULL, "Add the shard without migrating slots to it", .flag = &request.empty, .actions = ON_ADD},
    KW_CLI_YES_OPTION(ON_ADD | ON_REMOVE),
    KW_CLI_JSON_OPTION(0),
    KW_CLI_LOGIN_OPTION,
    {0},
};

/* ---- Adding */

/* Drains the shard of the primary `without`, or balances all shards if that is NULL. */
static int rebalance(struct kw_cli_context *cli, const char *without) {
    int code = cli->dry_run ? KW_EXIT_OK : kw_cli_migration_wait_idle(cli->meta, cli->json);
    if (code != KW_EXIT_OK) return code;
    return without != NULL ? kw_cli_auto_balance_without(cli, without) : kw_cli_auto_balance(cli);
}

static bool read_info(const char *address, const struct kw_cli_login *login, struct kw_node_info *info) {
    struct kw_cli_redis_node node;
    if (kw_cli_redis_node_open_at(&node, address, login, KW_CLI_NODE_ANSWER_MS) != 0) return false;
    bool responded = kw_cli_redis_node_text(&node, "INFO") != NULL;
    if (responded) (void)kw_node_info_parse(info, node.reply->str, node.reply->len);
    kw_cli_redis_node_close(&node);
    return responded;
}

/* Checks all nodes of the new shard before the first one joins. Returns false after reporting an error. */
static bool check_products(struct kw_cli_context *cli) {
    for (unsigned i = 0; i <= request.replica_count; i++) {
        const char *address = i == 0 ? cli->args[0] : request.replicas[i - 1];
        struct kw_node_info info;
        if (!read_info(address, &cli->login, &info)) return false;
        if (!kw_cli_node_check_product(&cli->cluster, address, kw_node_info_product(&info))) return false;
    }
    return true;
}

/* Checks that the new primary can receive keys from every shard. Returns false after reporting an error. */
static bool check_dump_formats(struct kw_cli_context *cli) {
    struct kw_node_info added, existing;
    if (!read_info(cli->args[0], &cli->login, &added)) return false;
    KW_REDIS_REPLY_FOREACH (node, cli->cluster.nodes) {
        const char *address = kw_redis_reply_map_string(node, "address");
        if (kw_redis_reply_map_int(node, "slots", 0) == 0 || kw_redis_reply_map_int(node, "reachable", -1) == 0)
            continue;
        /* The metadata service checks again before it migrates a slot. */
        if (!read_info(address, &cli->login, &existing) || kw_node_info_reads_dumps(&added, &existing)) continue;
        return kw_report_error("Cannot add %s: it cannot read the DUMP format of %s, so slots cannot be migrated to "
                               "it. Install the same server version on it. Nothing was changed.",
                               cli->args[0], address);
    }
    return true;
}

/* Returns the new shard's primary. If the command is repeated after a failover, it swaps places with a replica. */
static const char *choose_primary(const struct kw_cli_context *cli) {
    const redisReply *first = kw_cli_cluster_find(&cli->cluster, cli->args[0]);
    const redisReply *primary = first != NULL ? kw_cli_cluster_primary(&cli->cluster, first) : NULL;
    for (unsigned i = 0; primary != NULL && i < request.replica_count; i++) {
        const char *address = request.replicas[i];
        if (kw_cli_cluster_find(&cli->cluster, address) != primary) continue;
        request.replicas[i] = cli->args[0];
        return address;
    }
    return cli->args[0];
}

static int add(struct kw_cli_context *cli) {
    if (!kw_cli_cluster_read(&cli->cluster, cli->meta, cli->command)) return KW_EXIT_FAILED;
    if (!check_products(cli)) return KW_EXIT_FAILED;
    struct kw_cli_node_options options = {
        .login = cli->login, .command = cli->command, .address = choose_primary(cli), .timeout_s = TIMEOUT_S};
    if (!request.empty && !check_dump_formats(cli)) return KW_EXIT_FAILED;
    if (kw_cli_node_add(cli->meta, &options) != KW_EXIT_OK) return KW_EXIT_FAILED;
    options.replica_of = options.address;
    options.primary_is_planned = cli->dry_run && kw_cli_cluster_find(&cli->cluster, options.address) == NULL;
    for (unsigned i = 0; i < request.replica_count; i++) {
        options.address = request.replicas[i];
        if (kw_cli_node_add(cli->meta, &options) != KW_EXIT_OK) return KW_EXIT_FAILED;
    }
    if (!options.primary_is_planned) return request.empty ? kw_cli_migration_report_none(cli) : rebalance(cli, NULL);
    /* The metadata service can plan a migration only between nodes that it knows. */
    if (!request.empty)
        (void)kw_cli_change("migrate about %zu slots to the new shard",
                            KW_SLOT_COUNT / (kw_redis_reply_len(cli->cluster.shards) + 1));
    return KW_EXIT_OK;
}

/* ---- Removing */

/*
 * Removes the nodes that were in the shard of `primary` before its slots were migrated. A replica cannot forget its
 * primary, so the current primary goes last. After a failover, that is a different node.
 */
static int remove_nodes(struct kw_cli_context *cli, const struct kw_cli_cluster *before, const redisReply *primary) {
    struct kw_cli_node_options options = {.login = cli->login, .timeout_s = TIMEOUT_S, .yes = true};
    struct kw_cli_cluster now = {0};
    bool good = kw_cli_cluster_read(&now, cli->meta, "shard remove");
    for (int last = 0; last <= 1; last++) {
        for (size_t i = 0; good && i < kw_redis_reply_len(now.nodes); i++) {
            const redisReply *node = kw_redis_reply_at(now.nodes, i);
            const redisReply *was = kw_cli_cluster_by_id(before, kw_redis_reply_map_string(node, "id"));
            if (was == NULL || kw_cli_cluster_primary(before, was) != primary) continue;
            options.address = kw_redis_reply_map_string(node, "address");
            if ((kw_cli_cluster_replica_of(&now, node) != NULL) == last &&
                kw_cli_change(KW_CLI_NODE_REMOVAL, options.address))
                good = kw_cli_node_remove(cli->meta, &options) == KW_EXIT_OK;
        }
    }
    kw_cli_cluster_deinit(&now);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static bool is_down(const struct kw_cli_cluster *cluster, const redisReply *primary) {
    KW_REDIS_REPLY_FOREACH (node, cluster->nodes) {
        if (kw_cli_cluster_primary(cluster, node) == primary && kw_redis_reply_map_int(node, "reachable", -1) != 0)
            return false;
    }
    return true;
}

static int remove_shard(struct kw_cli_context *cli) {
    const redisReply *primary = kw_cli_cluster_require_primary(&cli->cluster, cli->args[0]);
    if (primary == NULL) return KW_EXIT_FAILED;
    bool has_slots = kw_redis_reply_map_int(primary, "slots", 0) > 0;
    if (has_slots && kw_redis_reply_len(cli->cluster.shards) < 2)
        return KW_FAIL(KW_EXIT_FAILED,
                       "Cannot remove the shard of %s: it is the only shard, so its slots cannot be migrated.",
                       kw_redis_reply_map_string(primary, "address"));
    if (has_slots && is_down(&cli->cluster, primary))
        return KW_FAIL(KW_EXIT_FAILED,
                       "Cannot remove the shard of %s: all of its nodes are unreachable, so its keys cannot be "
                       "migrated. Nothing was changed. Run `keyway-cli status` to see how to bring it back.",
                       kw_redis_reply_map_string(primary, "address"));

    /* Planning reads the cluster again, which would free `primary`. */
    struct kw_cli_cluster before = cli->cluster;
    cli->cluster = (struct kw_cli_cluster){0};
    int code = has_slots ? rebalance(cli, kw_redis_reply_map_string(primary, "id")) : kw_cli_migration_report_none(cli);
    if (code == KW_EXIT_OK) code = remove_nodes(cli, &before, primary);
    kw_cli_cluster_deinit(&before);
    return code;
}

static int list(struct kw_cli_context *cli) {
    struct kw_str out = {0};
    kw_cli_status_shards_print(cli->cluster.shards, cli->cluster.nodes, &out);
    kw_cli_command_print_result(&out, kw_cli_json_maps(cli->cluster.shards));
    return KW_EXIT_OK;
}

static const struct kw_cli_command actions[] = {
    {"add", add, ON_ADD, .min_args = 1, .max_args = 1, .synopsis = "HOST:PORT",
     .interrupted = "The new nodes stay in the cluster. " KW_CLI_MIGRATION_CONTINUES " " KW_CLI_RUN_AGAIN},
    {"remove", remove_shard, ON_REMOVE, .needs = KW_CLI_CLUSTER, .min_args = 1, .max_args = 1, .synopsis = "NODE",
     .interrupted = KW_CLI_MIGRATION_CONTINUES
     " To remove the remaining nodes, run the command again with the address of the shard's primary."},
    {"list", list, .needs = KW_CLI_CLUSTER, .synopsis = ""},
    {0},
};

const struct kw_cli_command kw_cli_shard_command = {
    .name = "shard",
    .server = KW_CLI_SERVER_NODE,
    .options = options_table,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .actions = actions,
};
