/*
 * keyway-cli: finds the subcommand in the table and runs it. What a command
 * prints for people goes to standard output, what went wrong to standard
 * error, and the exit code says which it was (report.h).
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/args.h"
#include "cli/command.h"
#include "cli/completion.h"
#include "cli/report.h"
#include "cli/tls.h"

static int completion(int argc, char **argv);

static const struct kw_cli_command commands[] = {
    {"local", "start, stop and look at a whole cluster on this machine", kw_cli_command_local},
    {"status", "what the metadata service knows: shards, nodes, proxies, leader", kw_cli_command_status},
    {"doctor", "what is wrong with the whole, why it matters, what to type", kw_cli_command_doctor},
    {"slots", "the map by shard, and the slots with most keys", kw_cli_command_slots},
    {"top", "live: commands a second and their latency, by shard, command and proxy", kw_cli_command_top},
    {"bigkeys", "the largest keys", kw_cli_command_bigkeys},
    {"hotkeys", "the keys that are used most", kw_cli_command_hotkeys},
    {"import", "bring the keys of a live Redis into the cluster", kw_cli_command_import},
    {"create", "make a cluster of new, empty Redis nodes", kw_cli_command_create},
    {"attach", "adopt an existing Redis Cluster", kw_cli_command_attach},
    {"detach", "let it go again; it runs on", kw_cli_command_detach},
    {"failover", "give a shard another primary", kw_cli_command_failover},
    {"node", "add a replica to a shard, or remove one", kw_cli_command_node},
    {"shard", "add a shard, remove one, list them", kw_cli_command_shard},
    {"reshard", "move slots from one shard to another", kw_cli_command_reshard},
    {"rebalance", "give every shard as many slots as the others", kw_cli_command_rebalance},
    {"ops", "what is running: failovers, and slots that move", kw_cli_command_ops},
    {"snapshot", "save all shards as they are at one moment", kw_cli_command_snapshot},
    {"lock", "the locks: who holds them, who waits, take one away", kw_cli_command_lock},
    {"databases", "where the databases are, and how large", kw_cli_command_databases},
    {"advice", "which keys keep meeting over slots, and what would make it free", kw_cli_command_advice},
    {"families", "keys that belong together: list, set, delete, check them", kw_cli_command_families},
    {"library", "the bundled functions: load them, list them", kw_cli_command_library},
    {"meta", "the metadata nodes: list, add, remove, transfer, backup, restore", kw_cli_command_meta},
    {"completion", "what bash needs to complete all this", completion},
};

static int completion(int argc, char **argv) {
    return kw_cli_completion_run(commands, KW_ARRAY_LEN(commands), argc, argv);
}

static void usage_print(FILE *out) {
    (void)fprintf(out, "usage: keyway-cli COMMAND [ARGUMENT ...]\n\n");
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        (void)fprintf(out, "  %-10s %s\n", commands[i].name, commands[i].summary);
    }
    (void)fprintf(out, "  %-10s %s\n\n", "help", "this text, or that of a command");
    (void)fprintf(out, "`keyway-cli COMMAND --help` says more; `keyway-cli --version` prints the version.\n");
}

static const struct kw_cli_command *command_find(const char *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        if (strcmp(name, commands[i].name) == 0) return &commands[i];
    }
    const char *near = kw_cli_args_nearest(name, commands, KW_ARRAY_LEN(commands), sizeof(commands[0]));
    if (near != NULL)
        kw_report_error("there is no command '%s'; did you mean '%s'?", name, near);
    else
        kw_report_error("there is no command '%s'; see `keyway-cli help`", name);
    return NULL;
}

static int help(const char *name) {
    if (name == NULL) {
        usage_print(stdout);
        (void)puts(
            "\nAt a proxy it logs in with KEYWAY_REQUIREPASS, or as KEYWAY_PROXY_USER with KEYWAY_PROXY_PASSWORD.");
        kw_cli_tls_help();
        return KW_EXIT_OK;
    }
    const struct kw_cli_command *command = command_find(name);
    if (command == NULL) return KW_EXIT_USAGE;
    char word[] = "--help";
    char *argv[] = {NULL, word, NULL};
    return command->run(2, argv);
}

int main(int argc, char **argv) {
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
        kw_report_error("a local cluster is on loopback and speaks no TLS; see docs/security/tls.md");
        return KW_EXIT_USAGE;
    }
    if (!local && !kw_cli_tls_start()) return KW_EXIT_USAGE;
    return command->run(argc - 1, argv + 1);
}
