/* `keyway-cli locate`: shows the slot and shard of a key. A proxy provides the databases and families that rename it.
 */
#include <stdio.h>

#include "cli/command/command.h"
#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

static unsigned database;

static const struct kw_cli_option options[] = {
    {"db", "N", "Use this database (default: 0)", .number = &database, .max = KW_DATABASES_MAX - 1},
    KW_CLI_NODE_POOL_OPTIONS,
    {0},
};

static int show(struct kw_cli_context *cli, const char *stored) {
    unsigned slot = kw_slot_of_key(stored, strlen(stored));
    int owner = cli->pool.topology->owner[slot];
    if (owner < 0)
        return KW_FAIL(KW_EXIT_FAILED, "The key belongs to slot %u, which no shard owns. Run `keyway-cli doctor`.",
                       slot);
    struct kw_cli_pool_node *node = &cli->pool.nodes[owner];
    redisReply *reply = kw_cli_node_pool_command(node, "TYPE %s", stored);
    const char *type = kw_redis_reply_text(reply);
    if (cli->json) {
        kw_cli_json_print(json_pack("{si so si so ss?}", "shard", node->shard, "primary",
                                    kw_json_text(node->topo->addr), "slot", slot, "stored", kw_json_text(stored),
                                    "type", type));
    } else {
        (void)printf("shard      %u\nprimary    %s\nslot       %u\nstored as  %s\n", node->shard, node->topo->addr,
                     slot, KW_CLI_PRINTABLE(stored));
        if (type == NULL)
            (void)printf("type       unknown (%s)\n", kw_redis_reply_error(reply, node->error));
        else
            (void)printf("type       %s\n", strcmp(type, "none") == 0 ? "none (the key does not exist)" : type);
    }
    freeReplyObject(reply);
    return KW_EXIT_OK;
}

static bool has_database(const struct kw_cli_naming *naming) {
    if (database < naming->databases) return true;
    return kw_report_error("Database %u does not exist, because the proxy has 'databases %u'.", database,
                           naming->databases);
}

static int run(struct kw_cli_context *cli) {
    struct kw_cli_naming naming;
    struct kw_arg key = kw_arg_of(cli->args[0]);
    struct kw_str stored = {0};
    int code = KW_EXIT_FAILED;
    if (kw_cli_naming_read(&naming, cli->proxy) && has_database(&naming) &&
        kw_cli_node_pool_open(&cli->pool, &cli->meta_options, &cli->login, NULL, true, cli->command)) {
        struct kw_namespace families = {.families = naming.families};
        kw_namespace_append_stored(database > 0 ? kw_namespace_get(database) : &families, &key, &stored);
        code = show(cli, stored.len > 0 ? stored.data : "");
    }
    kw_cli_naming_deinit(&naming);
    kw_str_deinit(&stored);
    return code;
}

const struct kw_cli_command kw_cli_locate_command = {
    .name = "locate",
    .run = run,
    .options = options,
    .needs = KW_CLI_PROXY | KW_CLI_LOGIN,
    .min_args = 1,
    .max_args = 1,
    .missing_args = "Pass the name of a key.",
};
