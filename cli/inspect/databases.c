/* `keyway-cli databases`: shows where the databases are and how large they are, according to one proxy. */
#include <string.h>

#include "cli/command/command.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cluster/redis_reply.h"

enum { LARGE_KEYS = 100000, LARGE_SHARE = 50 };

/* Warns of a numbered database that has outgrown its shard, which holds all of its keys. */
static void print_databases(const redisReply *databases) {
    struct kw_cli_table table = {.titles = {"database", ">keys", "shard", ">share", ">commands"}};
    struct kw_str out = {0};
    for (size_t i = 0; i < kw_redis_reply_len(databases); i++) {
        const redisReply *row = kw_redis_reply_at(databases, i);
        long long keys = kw_redis_reply_map_int(row, "keys", 0),
                  share = kw_redis_reply_map_int(row, "share-percent", 0);
        if (i > 0 && keys == 0) continue;
        const char *shard = kw_redis_reply_map_string(row, "shard");
        KW_CLI_ROW(&table, KW_CLI_NUMBER(i), KW_CLI_NUMBER(keys), shard, KW_CLI_TEXT("%lld%%", share),
                   KW_CLI_NUMBER(kw_redis_reply_map_int(row, "commands", 0)));
        if (strcmp(shard, "all") != 0 && keys >= LARGE_KEYS && share >= LARGE_SHARE) {
            kw_str_printf(
                &out,
                "Database %zu holds most of the keys on its shard. 'databases-spread' distributes a database, "
                "but only an empty one. If it is a cache, flush it first. Otherwise, copy its keys to database 0 "
                "or to a distributed one.\n",
                i);
        }
    }
    kw_cli_table_output(&table, 0);
    kw_report_output(&out);
}

static int run(struct kw_cli_context *cli) {
    return kw_cli_command_print_proxy_list(cli, print_databases);
}

static const struct kw_cli_option options[] = {KW_CLI_JSON_OPTION(0), {0}};

const struct kw_cli_command kw_cli_databases_command = {
    .name = "databases",
    .run = run,
    .options = options,
    .needs = KW_CLI_PROXY,
};
