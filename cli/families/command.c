/* `keyway-cli families`: lists the key families with a proxy's counters, and changes them through KEYWAY FAMILY. */
#include "cli/families/families.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cluster/keyspace/family.h"
#include "cluster/redis_reply.h"

#define MOVE_CONTINUES                                                                                                 \
    "A change that has started keeps running. Run `keyway-cli families` to check it, or `keyway-cli families cancel` " \
    "to stop it."

enum { ARGS_MAX = 24, CHANGE_TIMEOUT_S = 3600, ON_CHANGE = 1 };

static const struct kw_cli_option options[] = {
    {"force", NULL, "Accept a long pause, and the loss of keys whose names conflict with the family",
     .flag = &kw_cli.force, .actions = ON_CHANGE},
    {0},
};

/* ---- Output */

/* Appends a line for each kind of rule violation that the proxy has counted. */
static void append_violations(const redisReply *stats, struct kw_str *out) {
    static const struct {
        const char *field, *what;
    } kinds[] = {
        {"untagged", "Commands on keys without a hash tag"},
        {"long_members", "Members longer than 'member-max'"},
        {"slow_scripts", "Scripts slower than 'script-budget'"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(kinds); i++) {
        long long count = kw_redis_map_int(stats, kinds[i].field, 0);
        char example[40];
        (void)snprintf(example, sizeof(example), "%s_example", kinds[i].field);
        if (count > 0)
            kw_str_printf(out, "%s in family '%s': %lld (most recent: %s)\n", kinds[i].what,
                          kw_redis_map_string(stats, "name"), count, kw_redis_map_string(stats, example));
    }
}

static void print(const redisReply *families, const redisReply *stats) {
    struct kw_cli_table table = {.titles = {"NAME", "PATTERN", ">CALLS", "RULES"}};
    struct kw_str out = {0};
    for (size_t i = 0; i < kw_redis_len(families); i++) {
        const redisReply *family = kw_redis_at(families, i);
        kw_cli_table_text(&table, kw_redis_map_string(family, "name"));
        kw_cli_table_text(&table, kw_redis_map_string(family, "pattern"));
        kw_cli_table_number(&table, kw_redis_map_int(kw_redis_at(stats, i), "calls", 0));
        kw_cli_table_text(&table, kw_redis_map_string(family, "options"));
    }
    if (table.cells > 0)
        kw_cli_table_print(&table, 0, &out);
    else
        kw_str_append_text(&out, "No key families are defined.\n");
    for (size_t i = 0; i < kw_redis_len(stats); i++) append_violations(kw_redis_at(stats, i), &out);
    kw_cli_output(&out);
}

/* ---- Actions */

static int fail(const struct kw_cli_context *cli, const redisReply *reply) {
    const char *why = kw_redis_error(reply, "no response");
    if (strncmp(why, "ERR ", 4) == 0) why += 4;
    kw_report_error("Request to proxy %s:%u failed: %s", cli->host, cli->port, why);
    return KW_EXIT_FAILED;
}

static int list(struct kw_cli_context *cli) {
    redisReply *families = kw_cli_link_command(cli->proxy, "KEYWAY FAMILY LIST");
    redisReply *stats = families ? kw_cli_link_command(cli->proxy, "KEYWAY FAMILY STATS") : NULL;
    bool ok = stats && families->type == REDIS_REPLY_ARRAY && stats->type == REDIS_REPLY_ARRAY;
    if (ok) print(families, stats);
    int code = ok ? KW_EXIT_OK : fail(cli, families);
    freeReplyObject(families);
    freeReplyObject(stats);
    return code;
}

static int change(const struct kw_cli_context *cli, const char *subcommand, const char *outcome) {
    const char *argv[ARGS_MAX + 4] = {"KEYWAY", "FAMILY", subcommand};
    int count = 3;
    for (unsigned i = 0; i < cli->arg_count; i++) argv[count++] = cli->args[i];
    if (cli->force) argv[count++] = "FORCE";
    redisReply *reply = redisCommandArgv(cli->proxy, count, argv, NULL);
    bool ok = kw_redis_is(reply, REDIS_REPLY_STATUS);
    int code = ok ? KW_EXIT_OK : fail(cli, reply);
    if (ok && cli->arg_count) (void)printf("Family '%s' ", cli->args[0]);
    if (ok) (void)printf("%s.\n", outcome);
    freeReplyObject(reply);
    return code;
}

/* The metadata leader checks this too, and also for conflicts with other families and with existing keys. */
static bool is_valid_definition(const struct kw_cli_context *cli) {
    struct kw_str line = {0};
    char why[200];
    for (unsigned i = 0; i < cli->arg_count; i++) kw_str_printf(&line, "%s%s", i > 0 ? " " : "", cli->args[i]);
    struct kw_families *families = kw_families_new(line.data, why, sizeof(why));
    bool valid = families != NULL;
    if (!valid) kw_report_error("Invalid family definition: %s", why);
    kw_families_free(families);
    kw_str_deinit(&line);
    return valid;
}

static int set(struct kw_cli_context *cli) {
    if (cli->dry_run && !is_valid_definition(cli)) return KW_EXIT_FAILED;
    if (!kw_cli_change("set family '%s' and move its keys", cli->args[0])) return KW_EXIT_OK;
    return change(cli, "SET", "is now active on all proxies");
}

static int del(struct kw_cli_context *cli) {
    if (!kw_cli_change("delete family '%s' and move its keys back", cli->args[0])) return KW_EXIT_OK;
    return change(cli, "DEL", "is now removed from all proxies");
}

static int release(struct kw_cli_context *cli) {
    if (!kw_cli_change("release the stored names of family '%s'", cli->args[0])) return KW_EXIT_OK;
    return change(cli, "RELEASE", "no longer reserves any key names");
}

static int cancel(struct kw_cli_context *cli) {
    if (!kw_cli_change("cancel any running change of the key families")) return KW_EXIT_OK;
    return change(cli, "CANCEL", "Canceled the change. Its keys are moving back");
}

static bool check_name(struct kw_cli_context *cli) {
    if (cli->arg_count != 1) kw_report_error("This action requires exactly one family name.");
    return cli->arg_count == 1;
}

static const struct kw_cli_command actions[] = {
    {"list", .run = list},
    {"set", set, ON_CHANGE, .timeout_s = CHANGE_TIMEOUT_S, .min_args = 2, .max_args = ARGS_MAX,
     .missing_args = "`families set` requires a name and a pattern. See `keyway-cli families --help`.",
     .interrupted = MOVE_CONTINUES},
    {"del", del, ON_CHANGE, .check = check_name, .timeout_s = CHANGE_TIMEOUT_S, .max_args = ARGS_MAX,
     .interrupted = MOVE_CONTINUES},
    {"release", release, .check = check_name, .timeout_s = CHANGE_TIMEOUT_S, .max_args = ARGS_MAX,
     .interrupted = "The names may still be reserved. " KW_CLI_RUN_AGAIN},
    {"cancel", cancel, .interrupted = KW_CLI_IN_DOUBT("families")},
    {"check", kw_cli_families_check, .options = kw_cli_families_check_options, .needs = KW_CLI_NODE_POOL,
     KW_CLI_NODE_POOL_ARGS},
    {0},
};

const struct kw_cli_command kw_cli_command_families = {
    .name = "families",
    .run = list,
    .options = options,
    .needs = KW_CLI_PROXY,
    .actions = actions,
};
