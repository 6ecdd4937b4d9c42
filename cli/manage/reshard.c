/* `keyway-cli reshard`: migrates slots from one shard to another. */
#include "cli/command/command.h"
#include "cli/lib/report.h"
#include "cli/manage/migration.h"
#include "cluster/redis_reply.h"

static struct { const char *slots, *only, *from, *to; } request;

static const struct kw_cli_option options[] = {
    {"slots", "N", "Migrate N slots", .string = &request.slots},
    {"only", "RANGES", "Migrate exactly these slots, such as 0-99,200", .string = &request.only},
    {"from", "NODE", "Take the slots from this node's shard (required)", .string = &request.from,
     .server = KW_CLI_SERVER_NODE},
    {"to", "NODE", "Give the slots to this node's shard (required)", .string = &request.to,
     .server = KW_CLI_SERVER_NODE},
    KW_CLI_MIGRATION_OPTIONS,
    {0},
};

static bool check(struct kw_cli_context *cli KW_UNUSED) {
    uint64_t slots;
    if ((request.slots == NULL) == (request.only == NULL) || request.from == NULL || request.to == NULL)
        return kw_report_error(
            "`keyway-cli reshard` requires --from NODE, --to NODE, and either --slots N or --only RANGES.");
    return request.slots == NULL || kw_cli_args_number("--slots", request.slots, 1, KW_SLOT_COUNT, &slots);
}

static int run(struct kw_cli_context *cli) {
    const redisReply *from = kw_cli_cluster_require(&cli->cluster, request.from);
    const redisReply *to = from != NULL ? kw_cli_cluster_require(&cli->cluster, request.to) : NULL;
    if (to == NULL) return KW_EXIT_FAILED;
    kw_cli_migration_add_arg("RESHARD");
    if (request.only != NULL) kw_cli_migration_add_arg("SLOTS");
    const char *args[] = {request.only != NULL ? request.only : request.slots, "FROM",
                          kw_redis_reply_map_string(from, "id"), "TO", kw_redis_reply_map_string(to, "id")};
    for (size_t i = 0; i < KW_ARRAY_LEN(args); i++) kw_cli_migration_add_arg(args[i]);
    return kw_cli_migration_run(cli->meta, cli);
}

const struct kw_cli_command kw_cli_reshard_command = {
    .name = "reshard",
    .run = run,
    .options = options,
    .check = check,
    .needs = KW_CLI_CLUSTER,
    .interrupted = KW_CLI_MIGRATION_CONTINUES,
};
