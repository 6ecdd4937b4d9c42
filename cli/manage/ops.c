/* `keyway-cli ops`: lists, watches, pauses, resumes or cancels the operations that the metadata leader is running. */
#include <stdio.h>
#include <string.h>

#include "cli/command/command.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/manage/migration.h"
#include "cluster/redis_reply.h"

/* Prints the maintenance steps that the leader keeps retrying. They have no operation record. */
static void print_problems(struct kw_cli_meta_link *link) {
    const redisReply *problems = kw_cli_meta_call(link, KW_CLI_META_LEADER, "PROBLEMS", NULL);
    KW_REDIS_REPLY_FOREACH (problem, problems)
        (void)printf("Warning: %s\n", KW_CLI_PRINTABLE(kw_redis_reply_string(problem)));
}

static void print_operations(const redisReply *ops) {
    struct kw_cli_table table = {.titles = {"OPERATION", "STEP", "DETAIL"}};
    KW_REDIS_REPLY_FOREACH (op, ops) {
        struct kw_str detail = {0};
        if (strcmp(kw_redis_reply_map_string(op, "kind"), "move") == 0)
            kw_cli_migration_describe(&detail, kw_redis_reply_map_string(op, "detail"));
        else
            kw_str_append_text(&detail, kw_redis_reply_map_string(op, "detail"));
        KW_CLI_ROW(&table, kw_redis_reply_map_string(op, "kind"), kw_redis_reply_map_string(op, "step"), detail.data);
        kw_str_deinit(&detail);
    }
    if (table.cells > 0)
        kw_cli_table_output(&table, kw_cli_screen_width());
    else
        (void)puts("No operations are running.");
}

static int list(struct kw_cli_context *cli) {
    const redisReply *ops = kw_cli_meta_query(cli->meta, "OPS", "ops");
    if (ops == NULL) return KW_EXIT_FAILED;
    if (cli->json) {
        kw_cli_json_print(kw_cli_json_maps(ops));
    } else {
        print_operations(ops);
        print_problems(cli->meta);
    }
    return KW_EXIT_OK;
}

static int watch(struct kw_cli_context *cli) {
    kw_cli_change_on_interrupt("Stopped watching. " KW_CLI_MIGRATION_CONTINUES);
    return kw_cli_migration_watch(cli->meta, cli->json);
}

static int report_none_running(void) {
    return KW_FAIL(KW_EXIT_FAILED, "No slot migration is running.");
}

static int change(struct kw_cli_context *cli, const char *command, const char *state, const char *done) {
    const redisReply *ops = kw_cli_meta_query(cli->meta, "OPS", "ops");
    if (ops == NULL) return KW_EXIT_FAILED;
    if (kw_redis_reply_find_map(ops, "kind", "move") == NULL) return report_none_running();
    if (!kw_cli_change("%s the slot migration", command)) return KW_EXIT_OK;
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, command, "move", NULL);
    if (reply == NULL && strncmp(cli->meta->error, "NOTFOUND", 8) == 0) return report_none_running();
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, "ops");
    if (cli->json)
        kw_cli_json_print(json_pack("{ss ss}", "kind", "move", "state", state));
    else
        (void)puts(done);
    return KW_EXIT_OK;
}

static int cancel_migration(struct kw_cli_context *cli) {
    return change(cli, "cancel", "canceled",
                  "Canceled the slot migration. Partially migrated slots will finish first.");
}

static int pause_migration(struct kw_cli_context *cli) {
    return change(cli, "pause", "paused", "Paused the slot migration. Run `keyway-cli ops resume` to continue.");
}

static int resume_migration(struct kw_cli_context *cli) {
    return change(cli, "resume", "running", "Resumed the slot migration.");
}

static const struct kw_cli_option options[] = {KW_CLI_JSON_OPTION(0), {0}};
static const struct kw_cli_command actions[] = {
    {"list", .run = list},
    {"watch", .run = watch},
    {"pause", pause_migration, .interrupted = KW_CLI_IN_DOUBT("ops")},
    {"resume", resume_migration, .interrupted = KW_CLI_IN_DOUBT("ops")},
    {"cancel", cancel_migration, .interrupted = KW_CLI_IN_DOUBT("ops")},
    {0},
};

const struct kw_cli_command kw_cli_ops_command = {
    .name = "ops",
    .run = list,
    .options = options,
    .needs = KW_CLI_META,
    .actions = actions,
    .action_anywhere = true,
};
