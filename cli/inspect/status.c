/*
 * `keyway-cli status`: prints the cluster's status as tables or JSON, once or every second.
 *
 * On a terminal, --watch redraws the screen. Otherwise it appends each refresh. Ctrl-C exits between refreshes. An
 * unreachable metadata service is reported, and --watch keeps retrying it.
 */
#include "cli/inspect/status.h"

#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"

enum { WATCH_MS = 1000, TIMEOUT_S = 2 };

static bool watch;

static const struct kw_cli_option options[] = {
    {"watch", NULL, "Refresh every second until you press q or Ctrl-C", .flag = &watch},
    {"json", NULL, "Print output as JSON, one line per refresh", .flag = &kw_cli.json},
    {0},
};

static int show_status(const struct kw_cli_context *cli) {
    struct kw_cli_status status;
    struct kw_str out = {0};
    kw_cli_status_read(&status, cli->meta);
    if (cli->json) {
        kw_cli_json_print(kw_cli_status_json(&status));
    } else if (watch || status.reached) {
        kw_cli_status_print(&status, kw_cli_screen_width(), &out);
        if (watch)
            kw_cli_screen_draw(out.data);
        else
            kw_cli_output(&out);
    } else {
        kw_report_error("Cannot get the status from any %s (%s). Last error: %s",
                        cli->meta->relayed ? "proxy" : "metadata node", cli->meta->target.origin, status.error);
    }
    int code = kw_cli_status_code(&status);
    kw_cli_status_deinit(&status);
    kw_str_deinit(&out);
    return code;
}

static int run(struct kw_cli_context *cli) {
    int code = KW_EXIT_OK;
    if (!watch) return show_status(cli);
    kw_cli_screen_catch_signals();
    kw_cli_screen_catch_quit_key();
    while (!kw_cli_screen_interrupted()) {
        code = show_status(cli);
        kw_cli_screen_wait(WATCH_MS);
    }
    return code;
}

const struct kw_cli_command kw_cli_command_status = {
    .name = "status",
    .run = run,
    .options = options,
    .needs = KW_CLI_META,
    .timeout_s = TIMEOUT_S,
};
