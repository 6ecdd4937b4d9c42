/*
 * Commands that print a list from one proxy. `keyway-cli databases` shows where the databases are and how large they
 * are. `keyway-cli advice` shows which keys are often used together across slots, and how to avoid the overhead.
 */
#include <stdio.h>
#include <string.h>

#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"

enum { LARGE_KEYS = 100000, LARGE_SHARE = 50 };

/* Warns of a numbered database that has outgrown its shard, which holds all of its keys. */
static void print_databases(const redisReply *databases) {
    struct kw_cli_table table = {.titles = {"database", ">keys", "shard", ">share", ">commands"}};
    struct kw_str out = {0};
    for (size_t i = 0; i < kw_cli_list_len(databases); i++) {
        const redisReply *row = kw_cli_list_at(databases, i);
        long long keys = kw_cli_map_int(row, "keys", 0), share = kw_cli_map_int(row, "share-percent", 0);
        if (i > 0 && keys == 0) continue;
        kw_cli_table_number(&table, (long long)i);
        kw_cli_table_number(&table, keys);
        kw_cli_table_text(&table, kw_cli_map_text(row, "shard"));
        kw_cli_table_format(&table, "%lld%%", share);
        kw_cli_table_number(&table, kw_cli_map_int(row, "commands", 0));
        bool spread = strcmp(kw_cli_map_text(row, "shard"), "all") == 0;
        if (!spread && keys >= LARGE_KEYS && share >= LARGE_SHARE) {
            kw_str_printf(&out,
                          "Database %zu holds most of the keys on its shard. If it is a cache, use database 0 or list "
                          "it in 'databases-spread' to distribute it across all shards.\n",
                          i);
        }
    }
    kw_cli_table_output(&table, 0);
    kw_cli_output(&out);
}

static void print_advice_row(const redisReply *row) {
    long long all = kw_cli_map_int(row, "commands", 0), served = all - kw_cli_map_int(row, "refused", 0);
    struct kw_str example = {0};
    kw_cli_json_append(&example, kw_cli_json_value(kw_cli_map_get(row, "example"))); /* names may have any bytes */
    printf("%s: %lld cross-slot command%s, for example %s\n", kw_cli_map_text(row, "keys"), all, KW_CLI_PLURAL(all),
           example.data);
    if (served > 0) {
        printf("  Average: %.2fms, %.1f attempts per command\n",
               (double)kw_cli_map_int(row, "total_us", 0) / 1000 / (double)served,
               (double)kw_cli_map_int(row, "runs", 0) / (double)served);
    }
    if (served < all) printf("  Rejected with CROSSSLOT: %lld\n", all - served);
    char proxy[KW_CLI_ADDRESS_SIZE];
    const char *migrate = kw_cli_map_text(row, "migrate"); /* unlike the advice, it works if the keys exist */
    printf("  To avoid the cross-slot overhead: %s", migrate[0] != '\0' ? migrate : kw_cli_map_text(row, "advice"));
    if (migrate[0] != '\0') printf(" --proxy %s", kw_cli_address_format(proxy, kw_cli.host, kw_cli.port));
    printf("\n  (%s)\n", kw_cli_map_text(row, "effect"));
    kw_str_deinit(&example);
}

static void print_advice(const redisReply *rows) {
    if (kw_cli_list_len(rows) == 0)
        puts("This proxy has not recorded any commands that need atomic cross-slot execution.");
    for (size_t i = 0; i < kw_cli_list_len(rows); i++) {
        if (i > 0) puts("");
        print_advice_row(kw_cli_list_at(rows, i));
    }
}

/* Sends the KEYWAY subcommand that has the name of this command. */
static int print_list(struct kw_cli_context *cli, void (*print)(const redisReply *list)) {
    redisReply *reply = kw_cli_link_command(cli->proxy, "KEYWAY %s", cli->command);
    bool ok = reply != NULL && reply->type == REDIS_REPLY_ARRAY;
    if (!ok)
        kw_report_error("The proxy at %s:%u did not return its %s: %s", cli->host, cli->port, cli->command,
                        kw_cli_reply_error(reply, "no response"));
    else if (cli->json)
        kw_cli_json_print(kw_cli_json_maps(reply));
    else
        print(reply);
    freeReplyObject(reply);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static int databases(struct kw_cli_context *cli) {
    return print_list(cli, print_databases);
}

static int advice(struct kw_cli_context *cli) {
    return print_list(cli, print_advice);
}

static const struct kw_cli_option options[] = {KW_CLI_JSON_OPTION(0), {0}};

const struct kw_cli_command kw_cli_command_databases = {
    .name = "databases",
    .run = databases,
    .options = options,
    .needs = KW_CLI_PROXY,
};
const struct kw_cli_command kw_cli_command_advice = {
    .name = "advice",
    .run = advice,
    .options = options,
    .needs = KW_CLI_PROXY,
};
