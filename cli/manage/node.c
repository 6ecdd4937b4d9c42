/* The options and actions of `keyway-cli node`. */
#include "cli/manage/node.h"

#include <string.h>

#include "base/clock.h"
#include "cli/lib/command.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"

enum { DEFAULT_TIMEOUT_S = 600, TIMEOUT_MAX_S = 86400 };
enum { ON_ADD = 1, ON_REMOVE = 2 };

static struct kw_cli_node_options request = {.timeout_s = DEFAULT_TIMEOUT_S};

static const struct kw_cli_option options[] = {
    {"replica-of", "NODE", "Replicate the shard that NODE belongs to (required)", .string = &request.replica_of,
     .server = KW_CLI_SERVER_NODE, .actions = ON_ADD},
    {"yes", NULL, "Remove the node even if it is the shard's last replica", .flag = &request.yes, .actions = ON_REMOVE},
    {"timeout", "SECONDS", "Stop waiting after this long (default: 600)", .number = &request.timeout_s, .min = 1,
     .max = TIMEOUT_MAX_S},
    KW_CLI_LOGIN_OPTION,
    {0},
};

bool kw_cli_node_wait(uint64_t deadline_ms, const char *address, const char *what) {
    if (kw_clock_ms() < deadline_ms) {
        kw_process_pause_ms(KW_CLI_NODE_POLL_MS);
        return true;
    }
    kw_report_error("Timed out waiting for node %s %s. Run the same command again to continue.", address, what);
    return false;
}

static bool is_add(const struct kw_cli_context *cli) {
    return strcmp(cli->command, "node add") == 0;
}

static bool check(struct kw_cli_context *cli) {
    if (cli->arg_count == 1 && (!is_add(cli) || request.replica_of != NULL)) return true;
    kw_report_error("Missing or unexpected arguments. Usage: `keyway-cli %s HOST:PORT%s`.", cli->command,
                    is_add(cli) ? " --replica-of NODE" : "");
    return false;
}

static int run(struct kw_cli_context *cli) {
    request.command = cli->command;
    request.address = cli->args[0];
    request.login = cli->login;
    return is_add(cli) ? kw_cli_node_add(cli->meta, &request) : kw_cli_node_remove(cli->meta, &request);
}

static const struct kw_cli_command actions[] = {
    {"add", run, ON_ADD, .max_args = KW_CLI_ANY_ARGS,
     .interrupted = "The node may have joined the cluster, and may still be synchronizing. " KW_CLI_RUN_AGAIN},
    {"remove", run, ON_REMOVE, .max_args = KW_CLI_ANY_ARGS,
     .interrupted = "Some nodes may still know the node, which may still have its data. " KW_CLI_RUN_AGAIN},
    {0},
};

const struct kw_cli_command kw_cli_command_node = {
    .name = "node",
    .server = KW_CLI_SERVER_NODE,
    .options = options,
    .check = check,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .actions = actions,
    .action_error = KW_CLI_LIST,
};
