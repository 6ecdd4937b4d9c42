/* `keyway-cli reshard`: slots move from one shard to another. manage/migration.h does the rest. */
#include <stdio.h>

#include "base/base.h"
#include "cli/lib/cluster.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"
#include "cli/manage/migration.h"

enum { OPT_SLOTS = KW_CLI_MOVES_OPT_LAST + 1, OPT_ONLY, OPT_FROM, OPT_TO };

static const struct kw_cli_option options_table[] = {
    {"slots", "N", "Migrate N slots", OPT_SLOTS, 0},
    {"only", "RANGES", "Migrate exactly these slots, such as 0-99,200", OPT_ONLY, 0},
    {"from", "NODE", "Take the slots from this node's shard (required)", OPT_FROM, 0},
    {"to", "NODE", "Give the slots to this node's shard (required)", OPT_TO, 0},
    KW_CLI_MOVES_OPTIONS,
    KW_CLI_META_OPTIONS,
};

struct request {
    struct kw_cli_meta_target target;
    struct kw_cli_moves_order order;
    const char *slots, *only, *from, *to; /* borrowed from argv */
};

static bool option_take(struct request *request, int id, const char *value) {
    if (kw_cli_meta_target_option(&request->target, id, value) || kw_cli_moves_option(&request->order, id)) return true;
    switch (id) {
    case OPT_SLOTS: request->slots = value; return true;
    case OPT_ONLY: request->only = value; return true;
    case OPT_FROM: request->from = value; return true;
    case OPT_TO: request->to = value; return true;
    default: return false;
    }
}

static int parse(struct request *request, int argc, char **argv, bool *leave) {
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = "reshard",
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table)};
    int id;
    uint64_t slots;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) return kw_cli_help(&args);
        if (id == KW_CLI_ARGS_WORD)
            kw_report_error("Unexpected argument '%s'. See `keyway-cli reshard --help`.", args.value);
        if (!option_take(request, id, args.value)) return KW_EXIT_USAGE;
    }
    if ((request->slots == NULL) == (request->only == NULL) || request->from == NULL || request->to == NULL) {
        kw_report_error("`keyway-cli reshard` requires --from NODE, --to NODE, and either --slots N or --only RANGES.");
        return KW_EXIT_USAGE;
    }
    *leave = request->slots != NULL && !kw_cli_args_number("--slots", request->slots, 1, KW_SLOT_COUNT, &slots);
    return *leave ? KW_EXIT_USAGE : KW_EXIT_OK;
}

static int reshard(struct kw_cli_meta_link *link, struct request *request) {
    struct kw_cli_cluster cluster = {0};
    int code = KW_EXIT_FAILED;
    if (kw_cli_cluster_read(&cluster, link, &request->target, "reshard")) {
        const redisReply *from = kw_cli_cluster_need(&cluster, request->from);
        const redisReply *to = from != NULL ? kw_cli_cluster_need(&cluster, request->to) : NULL;
        kw_cli_moves_word(&request->order, "RESHARD");
        if (request->only != NULL) kw_cli_moves_word(&request->order, "SLOTS");
        const char *words[] = {request->only != NULL ? request->only : request->slots, "FROM",
                               kw_cli_map_text(from, "id"), "TO", kw_cli_map_text(to, "id")};
        for (size_t i = 0; i < KW_ARRAY_LEN(words); i++) kw_cli_moves_word(&request->order, words[i]);
        if (to != NULL) code = kw_cli_moves_run(link, &request->order);
    }
    kw_cli_cluster_deinit(&cluster);
    return code;
}

int kw_cli_command_reshard(int argc, char **argv) {
    struct request request = {0};
    bool leave;
    int code = parse(&request, argc, argv, &leave);
    if (leave) return code;
    request.order.target = &request.target;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&request.target, 0);
    code = link != NULL ? reshard(link, &request) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &request.target);
    return code;
}
