/* `keyway-cli node add|remove`: parses the command line and calls the subcommand. */
#include "cli/manage/node.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"

enum { DEFAULT_TIMEOUT_S = 600, TIMEOUT_MAX_S = 86400 };
enum { OPT_REPLICA_OF = KW_CLI_META_OPT_LAST + 1, OPT_USER, OPT_TIMEOUT, OPT_YES };
enum { ON_ADD = 1, ON_REMOVE = 2 };

static const struct kw_cli_option options_table[] = {
    {"replica-of", "NODE", "Replicate the shard that NODE belongs to (required)", OPT_REPLICA_OF, ON_ADD},
    {"yes", NULL, "Remove the node even if it is the shard's last replica", OPT_YES, ON_REMOVE},
    {"timeout", "SECONDS", "Stop waiting after this long (default: 600)", OPT_TIMEOUT, 0},
    KW_CLI_LOGIN_OPTION(OPT_USER),
    KW_CLI_META_OPTIONS,
};

static const struct action {
    const char *name; /* first: kw_cli_args_nearest */
    const char *form;
    unsigned mask;
    int (*run)(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options);
} actions[] = {
    {"add", "HOST:PORT --replica-of NODE", ON_ADD, kw_cli_node_add},
    {"remove", "HOST:PORT", ON_REMOVE, kw_cli_node_remove},
};

static void usage_print(FILE *out) {
    struct kw_cli_args args = {
        .command = "node", .options = options_table, .option_count = KW_ARRAY_LEN(options_table)};
    kw_cli_help_print(out, &args);
}

static int help(void) {
    usage_print(stdout);
    return KW_EXIT_OK;
}

static bool option_take(struct kw_cli_node_options *options, int id, const char *value) {
    uint64_t number;
    if (kw_cli_meta_target_option(&options->target, id, value)) return true;
    switch (id) {
    case OPT_REPLICA_OF: options->replica_of = value; return true;
    case OPT_USER: options->login.user = value; return true;
    case OPT_YES: options->yes = true; return true;
    case OPT_TIMEOUT:
        if (!kw_cli_args_number("--timeout", value, 1, TIMEOUT_MAX_S, &number)) return false;
        options->timeout_s = (unsigned)number;
        return true;
    default: return false;
    }
}

/* Returns an exit code; *leave: the command ends with it. */
static int parse(struct kw_cli_node_options *options, const struct action *action, int argc, char **argv, bool *leave) {
    char command[32];
    (void)snprintf(command, sizeof(command), "node %s", action->name);
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = command,
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table),
                               .mask = action->mask};
    int id;
    unsigned words = 0;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) return kw_cli_help(&args);
        if (id == KW_CLI_ARGS_WORD) {
            options->address = args.value;
            words++;
        } else if (!option_take(options, id, args.value)) {
            return KW_EXIT_USAGE;
        }
    }
    if (words != 1 || (action->mask == ON_ADD && options->replica_of == NULL)) {
        kw_report_error("Missing or unexpected arguments. Usage: `keyway-cli node %s %s`.", action->name, action->form);
        return KW_EXIT_USAGE;
    }
    if (!kw_cli_login_complete(&options->login)) return KW_EXIT_USAGE;
    *leave = false;
    return KW_EXIT_OK;
}

bool kw_cli_node_wait(uint64_t deadline_ms, const char *address, const char *what) {
    if (kw_clock_ms() < deadline_ms) {
        kw_process_pause_ms(KW_CLI_NODE_POLL_MS);
        return true;
    }
    kw_report_error("Timed out waiting for node %s %s. Run the same command again to continue.", address, what);
    return false;
}

static int run(const struct action *action, int argc, char **argv) {
    struct kw_cli_node_options options = {.timeout_s = DEFAULT_TIMEOUT_S};
    bool leave;
    int code = parse(&options, action, argc, argv, &leave);
    if (leave) return code;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&options.target, 0);
    code = link != NULL ? action->run(link, &options) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &options.target);
    return code;
}

int kw_cli_command_node(int argc, char **argv) {
    if (argc < 2) {
        usage_print(stderr);
        return KW_EXIT_USAGE;
    }
    if (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "help") == 0) return help();
    for (size_t i = 0; i < KW_ARRAY_LEN(actions); i++) {
        if (strcmp(argv[1], actions[i].name) == 0) return run(&actions[i], argc - 1, argv + 1);
    }
    kw_report_error("Unknown subcommand 'node %s'. Use add or remove.", argv[1]);
    return KW_EXIT_USAGE;
}
