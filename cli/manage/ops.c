/* `keyway-cli ops [list|watch|pause|resume|cancel]`: what the leader of the metadata service is doing with the cluster.
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/json.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/meta.h"
#include "cli/manage/migration.h"

enum { OPT_JSON = KW_CLI_META_OPT_LAST + 1 };

static const struct kw_cli_option options_table[] = {
    {"json", NULL, "Print output as JSON", OPT_JSON, 0},
    KW_CLI_META_OPTIONS,
};

struct request {
    struct kw_cli_meta_target target;
    bool json;
};

/* Appends the maintenance steps that the leader keeps retrying. They have no operation record. */
static void append_problems(struct kw_cli_meta_link *link, struct kw_str *out) {
    redisReply *problems = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "PROBLEMS", NULL);
    for (size_t i = 0; i < kw_cli_list_len(problems); i++)
        kw_str_printf(out, "Warning: %s\n", kw_cli_reply_text(kw_cli_list_at(problems, i)));
    if (problems != NULL) freeReplyObject(problems);
}

static int list(struct kw_cli_meta_link *link, const struct request *request) {
    static const char *const titles[] = {"OPERATION", "STEP", "DETAIL"};
    redisReply *ops = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "OPS", NULL);
    struct kw_cli_grid grid;
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    if (ops == NULL) return kw_cli_meta_failed(link, &request->target, "ops");
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
    for (size_t i = 0; i < kw_cli_list_len(ops); i++) {
        const redisReply *op = kw_cli_list_at(ops, i);
        struct kw_str detail = {0};
        if (strcmp(kw_cli_map_text(op, "kind"), "move") == 0)
            kw_cli_moves_describe(&detail, kw_cli_map_text(op, "detail"));
        else
            kw_str_append_text(&detail, kw_cli_map_text(op, "detail"));
        kw_cli_grid_text(&grid, kw_cli_map_text(op, "kind"));
        kw_cli_grid_text(&grid, kw_cli_map_text(op, "step"));
        kw_cli_grid_text(&grid, detail.data);
        kw_str_deinit(&detail);
    }
    kw_cli_grid_terminal(&columns, &rows);
    if (request->json) {
        kw_cli_json_maps(&out, ops);
        kw_str_append_text(&out, "\n");
    } else if (kw_cli_list_len(ops) > 0) {
        kw_cli_grid_print(&grid, columns, &out);
    } else {
        kw_str_append_text(&out, "No operations are running.\n");
    }
    if (!request->json) append_problems(link, &out);
    (void)fputs(out.data, stdout);
    kw_str_deinit(&out);
    kw_cli_grid_deinit(&grid);
    freeReplyObject(ops);
    return KW_EXIT_OK;
}

static int watch(struct kw_cli_meta_link *link, const struct request *request) {
    return kw_cli_moves_watch(link, &request->target, request->json);
}

/* The record may change in the moment when it is written: then it is asked for again. */
static int change(struct kw_cli_meta_link *link, const struct request *request, const char *command, const char *done) {
    enum { TRIES = 50 };
    redisReply *reply = NULL;
    for (int i = 0; i < TRIES && reply == NULL; i++) {
        reply = kw_cli_meta_ask(link, KW_CLI_META_WRITE, command, "move", NULL);
        if (reply == NULL && strstr(kw_cli_meta_link_error(link), "the current version is") == NULL) break;
    }
    if (reply == NULL && strncmp(kw_cli_meta_link_error(link), "NOTFOUND", 8) == 0) {
        kw_report_error("No slot migration is running.");
        return KW_EXIT_FAILED;
    }
    if (reply == NULL) return kw_cli_meta_failed(link, &request->target, "ops");
    freeReplyObject(reply);
    if (!request->json) (void)printf("%s\n", done);
    return KW_EXIT_OK;
}

static int cancel(struct kw_cli_meta_link *link, const struct request *request) {
    return change(link, request, "CANCEL", "Canceled the slot migration. Partially migrated slots will finish first.");
}

static int halt(struct kw_cli_meta_link *link, const struct request *request) {
    return change(link, request, "PAUSE", "Paused the slot migration. Run `keyway-cli ops resume` to continue.");
}

static int go_on(struct kw_cli_meta_link *link, const struct request *request) {
    return change(link, request, "RESUME", "Resumed the slot migration.");
}

static const struct action {
    const char *name; /* first: kw_cli_args_nearest */
    int (*run)(struct kw_cli_meta_link *link, const struct request *request);
} actions[] = {{"list", list}, {"watch", watch}, {"pause", halt}, {"resume", go_on}, {"cancel", cancel}};

static const struct action *action_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(actions); i++) {
        if (strcmp(actions[i].name, name) == 0) return &actions[i];
    }
    kw_report_error("Unknown subcommand 'ops %s'. Use list, watch, pause, resume or cancel.", name);
    return NULL;
}

int kw_cli_command_ops(int argc, char **argv) {
    struct request request = {0};
    const struct action *action = &actions[0];
    const char *named = NULL;
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = "ops",
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table)};
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) return kw_cli_help_action(&args, named);
        if (id == KW_CLI_ARGS_WORD) {
            named = args.value;
            action = action_find(named);
            if (action == NULL) return KW_EXIT_USAGE;
        } else if (id == OPT_JSON) {
            request.json = true;
        } else if (!kw_cli_meta_target_option(&request.target, id, args.value)) {
            return KW_EXIT_USAGE;
        }
    }
    struct kw_cli_meta_link *link = kw_cli_meta_open(&request.target, 0);
    int code = link != NULL ? action->run(link, &request) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &request.target);
    return code;
}
