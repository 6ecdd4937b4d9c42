/*
 * `keyway-cli status`: shows a cluster once, or every second.
 *
 * Happy path: find the metadata nodes, ask them, print tables or JSON. With --watch on a terminal each screen replaces
 * the last one; elsewhere they follow one another. Ctrl-C ends it between two screens. A service that cannot be reached
 * is reported and, with --watch, asked again.
 */
#include "cli/inspect/status.h"

#include <stdio.h>

#include "base/base.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"

enum { OPT_WATCH = KW_CLI_META_OPT_LAST + 1, OPT_JSON, WATCH_MS = 1000 };

static const struct kw_cli_option options[] = {
    KW_CLI_META_OPTIONS,
    {"watch", NULL, "Refresh every second until you press Ctrl-C", OPT_WATCH, 0},
    {"json", NULL, "Print output as JSON, one line per refresh", OPT_JSON, 0},
};

static int look(struct kw_cli_meta_link *link, const struct kw_cli_meta_target *target, bool json, bool watch) {
    struct kw_cli_status status;
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    kw_cli_status_read(&status, link, target);
    kw_cli_grid_terminal(&columns, &rows);
    if (json)
        kw_cli_status_json(&status, &out);
    else
        kw_cli_status_print(&status, columns, &out);
    if (watch && !json) {
        kw_cli_screen_draw(out.data, columns, rows);
    } else if (json || status.reached) {
        (void)fputs(out.data, stdout);
        (void)fflush(stdout);
    }
    if (!status.reached && !watch && !json)
        kw_report_error("Cannot get the status from any metadata node (%s). Last error: %s", target->origin,
                        status.error);
    int code = kw_cli_status_code(&status);
    kw_cli_status_deinit(&status);
    kw_str_deinit(&out);
    return code;
}

static int watch_run(struct kw_cli_meta_link *link, const struct kw_cli_meta_target *target, bool json) {
    int code = KW_EXIT_OK;
    kw_cli_screen_watch();
    while (!kw_cli_screen_ended()) {
        code = look(link, target, json, true);
        kw_cli_screen_wait(WATCH_MS);
    }
    return code;
}

/* False: the command ends with the exit code *code. */
static bool options_parse(struct kw_cli_args *args, struct kw_cli_meta_target *target, bool *watch, bool *json,
                          int *code) {
    int id;
    *code = KW_EXIT_USAGE;
    while ((id = kw_cli_args_next(args)) != KW_CLI_ARGS_END) {
        if (kw_cli_meta_target_option(target, id, args->value)) continue;
        switch (id) {
        case OPT_WATCH: *watch = true; break;
        case OPT_JSON: *json = true; break;
        case KW_CLI_ARGS_HELP: *code = kw_cli_help(args); return false;
        case KW_CLI_ARGS_WORD:
            kw_report_error("Unexpected argument '%s'. See `keyway-cli status --help`.", args->value);
            return false;
        default: return false;
        }
    }
    return true;
}

int kw_cli_command_status(int argc, char **argv) {
    struct kw_cli_meta_target target = {0};
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "status", .options = options, .option_count = KW_ARRAY_LEN(options)};
    bool watch = false;
    bool json = false;
    int code;
    if (!options_parse(&args, &target, &watch, &json, &code)) return code;
    code = KW_EXIT_FAILED;
    if (kw_cli_meta_target_resolve(&target) == 0) {
        struct kw_cli_meta_link *link = kw_cli_meta_link_new(&target);
        kw_cli_meta_link_limit(link, KW_CLI_STATUS_TIMEOUT_MS);
        code = watch ? watch_run(link, &target, json) : look(link, &target, json, false);
        kw_cli_meta_link_free(link);
    }
    kw_cli_meta_target_deinit(&target);
    return code;
}
