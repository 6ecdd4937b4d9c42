/*
 * `keyway-cli shard add|remove|list`. A new shard's nodes join the cluster first; then slots come from all others. A
 * shard that leaves gives its slots away first; then its nodes leave. Each part looks whether it was done already, so
 * an interrupted command is simply repeated.
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/inspect/status.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/json.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/meta.h"
#include "cli/manage/migration.h"
#include "cli/manage/node.h"
#include "cluster/topology/node_info.h"

enum { TIMEOUT_S = 3600, REPLICAS_MAX = 8 };
enum { OPT_REPLICA = KW_CLI_MOVES_OPT_LAST + 1, OPT_USER, OPT_EMPTY };
enum { ON_ADD = 1, ON_REMOVE = 2, ON_LIST = 4 };

static const struct kw_cli_option options_table[] = {
    {"replica", "HOST:PORT", "Add this empty node as a replica of the new shard. Can be repeated up to 8 times.",
     OPT_REPLICA, ON_ADD},
    {"empty", NULL, "Add the shard without migrating slots to it", OPT_EMPTY, ON_ADD},
    {"large", NULL, KW_CLI_MOVES_LARGE_HELP, KW_CLI_MOVES_OPT_LARGE, ON_ADD | ON_REMOVE},
    {"dry-run", NULL, "Print the plan without changing anything", KW_CLI_MOVES_OPT_DRY_RUN, ON_REMOVE},
    {"yes", NULL, "Skip the confirmation prompt", KW_CLI_MOVES_OPT_YES, ON_ADD | ON_REMOVE},
    {"json", NULL, "Print output as JSON", KW_CLI_MOVES_OPT_JSON, 0},
    KW_CLI_LOGIN_OPTION(OPT_USER),
    KW_CLI_META_OPTIONS,
};

struct request {
    struct kw_cli_node_options node;
    const char *name; /* of the shard; borrowed from argv, as the next */
    const char *replicas[REPLICAS_MAX];
    unsigned replica_count;
    bool empty;
    struct kw_cli_moves_order order;
};

static int help(void) {
    struct kw_cli_args args = {
        .command = "shard", .options = options_table, .option_count = KW_ARRAY_LEN(options_table)};
    return kw_cli_help(&args);
}

/* ---- moving slots */

static int rebalance(struct kw_cli_meta_link *link, struct kw_cli_moves_order *order, const char *without) {
    int code = order->dry_run ? KW_EXIT_OK : kw_cli_moves_settle(link, order->target, order->json);
    if (code != KW_EXIT_OK) return code;
    kw_cli_moves_word(order, "REBALANCE");
    if (without != NULL) kw_cli_moves_word(order, "WITHOUT");
    if (without != NULL) kw_cli_moves_word(order, without);
    return kw_cli_moves_run(link, order);
}

static bool read_info(const char *address, const struct kw_cli_login *login, struct kw_node_info *info) {
    struct kw_cli_redis_node node;
    if (kw_cli_redis_node_open_at(&node, address, login, KW_CLI_NODE_ANSWER_MS) != 0) return false;
    redisReply *reply = kw_cli_redis_node_text(&node, "INFO");
    bool answered = reply != NULL;
    if (answered) (void)kw_node_info_parse(info, reply->str, reply->len);
    freeReplyObject(reply);
    kw_cli_redis_node_close(&node);
    return answered;
}

/* Checks that the new primary can receive keys from every shard. Returns false after reporting an error. */
static bool check_dump_formats(struct kw_cli_meta_link *link, const struct request *request) {
    struct kw_cli_cluster cluster = {0};
    struct kw_node_info added, existing;
    bool good = kw_cli_cluster_read(&cluster, link, &request->node.target, "shard add") &&
                read_info(request->name, &request->node.login, &added);
    for (size_t i = 0; good && i < kw_cli_list_len(cluster.nodes); i++) {
        const redisReply *node = kw_cli_list_at(cluster.nodes, i);
        const char *address = kw_cli_map_text(node, "address");
        if (kw_cli_map_int(node, "slots", 0) == 0 || kw_cli_map_int(node, "reachable", -1) == 0) continue;
        /* The metadata service checks again before it migrates a slot. */
        if (!read_info(address, &request->node.login, &existing) || kw_node_info_reads_dumps(&added, &existing))
            continue;
        kw_report_error("Cannot add %s: it cannot read the DUMP format of %s, so slots cannot be migrated to it. "
                        "Install the same server version on it. Nothing was changed.",
                        request->name, address);
        good = false;
    }
    kw_cli_cluster_deinit(&cluster);
    return good;
}

static int add(struct kw_cli_meta_link *link, struct request *request) {
    struct kw_cli_node_options options = request->node;
    options.address = request->name;
    if (!request->empty && !check_dump_formats(link, request)) return KW_EXIT_FAILED;
    if (kw_cli_node_add(link, &options) != KW_EXIT_OK) return KW_EXIT_FAILED;
    options.replica_of = request->name;
    for (unsigned i = 0; i < request->replica_count; i++) {
        options.address = request->replicas[i];
        if (kw_cli_node_add(link, &options) != KW_EXIT_OK) return KW_EXIT_FAILED;
    }
    return request->empty ? kw_cli_moves_none(&request->order) : rebalance(link, &request->order, NULL);
}

/* ---- leaving */

/*
 * Takes out the nodes that the shard of `primary` had `before` its slots moved. Nobody can forget its own primary, so
 * that goes last: after a failover meanwhile it is another one.
 */
static int take_out(struct kw_cli_meta_link *link, const struct request *request, const struct kw_cli_cluster *before,
                    const redisReply *primary) {
    struct kw_cli_node_options options = request->node;
    struct kw_cli_cluster now = {0};
    bool good = kw_cli_cluster_read(&now, link, &options.target, "shard remove");
    options.yes = true;
    for (int last = 0; last <= 1; last++) {
        for (size_t i = 0; good && i < kw_cli_list_len(now.nodes); i++) {
            const redisReply *node = kw_cli_list_at(now.nodes, i);
            const redisReply *was = kw_cli_cluster_by_id(before, kw_cli_map_text(node, "id"));
            if (was == NULL || kw_cli_cluster_primary(before, was) != primary) continue;
            options.address = kw_cli_map_text(node, "address");
            if ((kw_cli_cluster_replica_of(&now, node) != NULL) == last)
                good = kw_cli_node_remove(link, &options) == KW_EXIT_OK;
        }
    }
    kw_cli_cluster_deinit(&now);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static int leave(struct kw_cli_meta_link *link, struct request *request) {
    struct kw_cli_cluster cluster = {0};
    int code = KW_EXIT_FAILED;
    if (!kw_cli_cluster_read(&cluster, link, &request->node.target, "shard remove")) goto out;
    const redisReply *node = kw_cli_cluster_need(&cluster, request->name);
    const redisReply *primary = node != NULL ? kw_cli_cluster_primary(&cluster, node) : NULL;
    if (primary == NULL) goto out;
    if (kw_cli_map_int(primary, "slots", 0) > 0 && kw_cli_list_len(cluster.shards) < 2) {
        kw_report_error("Cannot remove the shard of %s: it is the only shard, so its slots cannot be migrated.",
                        kw_cli_map_text(primary, "address"));
        goto out;
    }
    code = kw_cli_map_int(primary, "slots", 0) > 0 ? rebalance(link, &request->order, kw_cli_map_text(primary, "id"))
                                                   : kw_cli_moves_none(&request->order);
    if (code == KW_EXIT_OK && !request->order.dry_run) code = take_out(link, request, &cluster, primary);
out:
    kw_cli_cluster_deinit(&cluster);
    return code;
}

/* ---- list */

static int list(struct kw_cli_meta_link *link, struct request *request) {
    struct kw_cli_cluster cluster = {0};
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    bool good = kw_cli_cluster_read(&cluster, link, &request->node.target, "shard list");
    kw_cli_grid_terminal(&columns, &rows);
    if (good && request->order.json) {
        kw_cli_json_maps(&out, cluster.shards);
        kw_str_append_text(&out, "\n");
    } else if (good) {
        kw_cli_status_shards_print(cluster.shards, cluster.nodes, columns, &out);
    }
    if (out.len > 0) (void)fputs(out.data, stdout);
    kw_str_deinit(&out);
    kw_cli_cluster_deinit(&cluster);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- the command line */

static const struct action {
    const char *name; /* first: kw_cli_args_nearest */
    const char *form;
    unsigned mask, words;
    int (*run)(struct kw_cli_meta_link *link, struct request *request);
} actions[] = {
    {"add", "add HOST:PORT", ON_ADD, 1, add},
    {"remove", "remove NODE", ON_REMOVE, 1, leave},
    {"list", "list", ON_LIST, 0, list},
};

static bool option_take(struct request *request, int id, const char *value) {
    if (kw_cli_meta_target_option(&request->node.target, id, value)) return true;
    switch (id) {
    case OPT_REPLICA:
        if (request->replica_count == REPLICAS_MAX) return false;
        request->replicas[request->replica_count++] = value;
        return true;
    case OPT_USER: request->node.login.user = value; return true;
    case OPT_EMPTY: request->empty = true; return true;
    default: return kw_cli_moves_option(&request->order, id);
    }
}

static int parse(struct request *request, const struct action *action, int argc, char **argv, bool *done) {
    char command[32];
    (void)snprintf(command, sizeof(command), "shard %s", action->name);
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = command,
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table),
                               .mask = action->mask};
    int id;
    unsigned words = 0;
    *done = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) return kw_cli_help(&args);
        if (id == KW_CLI_ARGS_WORD) {
            request->name = args.value;
            words++;
        } else if (!option_take(request, id, args.value)) {
            return KW_EXIT_USAGE;
        }
    }
    if (words != action->words) {
        kw_report_error("Wrong number of arguments. Usage: `keyway-cli shard %s`.", action->form);
        return KW_EXIT_USAGE;
    }
    *done = !kw_cli_login_complete(&request->node.login);
    return *done ? KW_EXIT_USAGE : KW_EXIT_OK;
}

static int run(const struct action *action, int argc, char **argv) {
    struct request request = {.node = {.timeout_s = TIMEOUT_S}};
    bool done;
    int code = parse(&request, action, argc, argv, &done);
    if (done) return code;
    request.order.target = &request.node.target;
    if (request.order.json) kw_report_reserve_output();
    struct kw_cli_meta_link *link = kw_cli_meta_open(&request.node.target, 0);
    code = link != NULL ? action->run(link, &request) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &request.node.target);
    return code;
}

int kw_cli_command_shard(int argc, char **argv) {
    for (size_t i = 0; argc > 1 && i < KW_ARRAY_LEN(actions); i++) {
        if (strcmp(argv[1], actions[i].name) == 0) return run(&actions[i], argc - 1, argv + 1);
    }
    bool asked =
        argc > 1 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "help") == 0);
    if (asked) return help();
    kw_report_error("Missing or unknown subcommand. Use add, remove or list. See `keyway-cli shard --help`.");
    return KW_EXIT_USAGE;
}
