/*
 * keyway-cli: finds the subcommand in the table and runs it. What a command
 * prints for people goes to standard output, what went wrong to standard
 * error, and the exit code says which it was (report.h).
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/completion.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/credentials.h"
#include "cli/lib/help.h"
#include "cli/lib/report.h"
#include "cli/lib/tls.h"

static int completion(int argc, char **argv);

enum { COMMAND_COLUMN = 14 };

#define GROUP_INSPECT  "Inspect"
#define GROUP_CLUSTER  "Manage the cluster"
#define GROUP_FEATURES "Manage application features"
#define GROUP_DATA     "Migrate and back up"
#define GROUP_TOOLS    "Development and tools"

static const struct kw_cli_command commands[] = {
    {"status", GROUP_INSPECT, kw_cli_command_status},
    {"doctor", GROUP_INSPECT, kw_cli_command_doctor},
    {"top", GROUP_INSPECT, kw_cli_command_top},
    {"slots", GROUP_INSPECT, kw_cli_command_slots},
    {"bigkeys", GROUP_INSPECT, kw_cli_command_bigkeys},
    {"hotkeys", GROUP_INSPECT, kw_cli_command_hotkeys},
    {"databases", GROUP_INSPECT, kw_cli_command_databases},
    {"advice", GROUP_INSPECT, kw_cli_command_advice},
    {"create", GROUP_CLUSTER, kw_cli_command_create},
    {"attach", GROUP_CLUSTER, kw_cli_command_attach},
    {"detach", GROUP_CLUSTER, kw_cli_command_detach},
    {"failover", GROUP_CLUSTER, kw_cli_command_failover},
    {"node", GROUP_CLUSTER, kw_cli_command_node},
    {"shard", GROUP_CLUSTER, kw_cli_command_shard},
    {"reshard", GROUP_CLUSTER, kw_cli_command_reshard},
    {"rebalance", GROUP_CLUSTER, kw_cli_command_rebalance},
    {"ops", GROUP_CLUSTER, kw_cli_command_ops},
    {"meta", GROUP_CLUSTER, kw_cli_command_meta},
    {"families", GROUP_FEATURES, kw_cli_command_families},
    {"lock", GROUP_FEATURES, kw_cli_command_lock},
    {"library", GROUP_FEATURES, kw_cli_command_library},
    {"import", GROUP_DATA, kw_cli_command_import},
    {"snapshot", GROUP_DATA, kw_cli_command_snapshot},
    {"local", GROUP_TOOLS, kw_cli_command_local},
    {"completion", GROUP_TOOLS, completion},
};

static int completion(int argc, char **argv) {
    return kw_cli_completion_run(commands, KW_ARRAY_LEN(commands), argc, argv);
}

static void usage_print(FILE *out) {
    (void)fputs("Inspect and manage a Keyway cluster.\n\n"
                "Usage:\n"
                "  keyway-cli COMMAND [ARGUMENT ...] [options]\n",
                out);
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        const struct kw_cli_help_page *page = kw_cli_help_find(commands[i].name);
        KW_ASSERT(page != NULL);
        if (i == 0 || strcmp(commands[i].group, commands[i - 1].group) != 0)
            (void)fprintf(out, "\n%s:\n", commands[i].group);
        kw_cli_help_row(out, page->name, COMMAND_COLUMN, page->summary);
    }
    kw_cli_help_row(out, "help", COMMAND_COLUMN, "Show this help, or the help for a command");
    (void)fputs("\nRun `keyway-cli COMMAND --help` for a command's options and examples.\n", out);
}

static void overview_print(void) {
    usage_print(stdout);
    (void)fputs("\nExamples:\n"
                "  # Start a development cluster and check its health\n"
                "  keyway-cli local up\n"
                "  keyway-cli status\n\n"
                "  # Diagnose a remote cluster\n"
                "  keyway-cli doctor --meta 10.0.0.1:7380 --credentials credentials.conf\n\n"
                "Options:\n",
                stdout);
    kw_cli_help_option(stdout, "version", NULL, "Print the version");
    kw_cli_help_option(stdout, "help", NULL, "Show this help");
    kw_cli_credentials_help();
    kw_cli_tls_help();
    kw_cli_help_environment(stdout);
}

static const struct kw_cli_command *command_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        if (strcmp(name, commands[i].name) == 0) return &commands[i];
    }
    const char *near = kw_cli_args_nearest(name, commands, KW_ARRAY_LEN(commands), sizeof(commands[0]));
    if (near != NULL)
        kw_report_error("Unknown command '%s'. Did you mean '%s'?", name, near);
    else
        kw_report_error("Unknown command '%s'. Run `keyway-cli help` to list the commands.", name);
    return NULL;
}

static int help(const char *name) {
    if (name == NULL) {
        overview_print();
        return KW_EXIT_OK;
    }
    const struct kw_cli_command *command = command_find(name);
    if (command == NULL) return KW_EXIT_USAGE;
    char word[] = "--help";
    char *argv[] = {NULL, word, NULL};
    return command->run(2, argv);
}

int main(int argc, char **argv) {
    argc = kw_cli_credentials_take_option(argc, argv);
    if (argc < 0) return KW_EXIT_USAGE;
    int given = argc;
    argc = kw_cli_tls_take_options(argc, argv);
    if (argc < 0) return KW_EXIT_USAGE;
    if (argc < 2) {
        usage_print(stderr);
        return KW_EXIT_USAGE;
    }
    if (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0) return help(NULL);
    if (strcmp(argv[1], "help") == 0) return help(argc > 2 ? argv[2] : NULL);
    if (strcmp(argv[1], "--version") == 0 || strcmp(argv[1], "version") == 0) {
        (void)printf("keyway-cli %s\n", KW_VERSION);
        return KW_EXIT_OK;
    }
    const struct kw_cli_command *command = command_find(argv[1]);
    if (command == NULL) return KW_EXIT_USAGE;
    bool local = command->run == kw_cli_command_local;
    if (local && argc < given) {
        kw_report_error("Local clusters do not support TLS. Remove the TLS options, or see docs/security/tls.md to set "
                        "up a cluster with TLS.");
        return KW_EXIT_USAGE;
    }
    bool connects = !local && command->run != completion;
    if (connects && !(kw_cli_credentials_load() && kw_cli_tls_start())) return KW_EXIT_USAGE;
    return command->run(argc - 1, argv + 1);
}
