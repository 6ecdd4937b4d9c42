/*
 * `keyway-cli local up|down|status`: parses the command line into a struct and
 * calls the command. Mistakes are reported with the option's name.
 */
#include "cli/local/local.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/report.h"

#define DEFAULT_DIR ".keyway/local"

enum { DEFAULT_SHARDS = 3, DEFAULT_REPLICAS = 1, DEFAULT_META = 3, DEFAULT_TIMEOUT_S = 60 };

enum { ON_UP = 1, ON_DOWN = 2, ON_STATUS = 4 };
enum {
    OPT_DIR = KW_CLI_ARGS_LAST + 1,
    OPT_SHARDS,
    OPT_REPLICAS,
    OPT_META,
    OPT_PORT,
    OPT_SERVER,
    OPT_NO_MODULE,
    OPT_TIMEOUT,
    OPT_WIPE,
    OPT_JSON
};

static const struct kw_cli_option options_table[] = {
    {"dir", "DIR", "Use the cluster in this directory (default: " DEFAULT_DIR ")", OPT_DIR, 0},
    {"shards", "N", "Create N shards (default: 3)", OPT_SHARDS, ON_UP},
    {"replicas", "N", "Create N replicas per shard (default: 1)", OPT_REPLICAS, ON_UP},
    {"meta", "N", "Run N metadata nodes: 0, 1, 3 or 5 (default: 3)", OPT_META, ON_UP},
    {"port", "PORT", "Run the proxy on this port, or on any free port if 0 (default: 7379)", OPT_PORT, ON_UP},
    {"server", "PROGRAM", "Run this Redis or Valkey server, given by name or path (default: redis-server)", OPT_SERVER,
     ON_UP},
    {"no-module", NULL, "Start the Redis nodes without the Keyway module, which disables cross-slot writes",
     OPT_NO_MODULE, ON_UP},
    {"timeout", "SECONDS", "Fail if startup takes longer than this (default: 60)", OPT_TIMEOUT, ON_UP},
    {"wipe", NULL, "Also delete the cluster's data", OPT_WIPE, ON_DOWN},
    {"json", NULL, "Print output as JSON", OPT_JSON, ON_STATUS},
};

static const struct action {
    const char *name;
    unsigned mask;
    int (*run)(const struct kw_cli_local_options *options);
} actions[] = {
    {"up", ON_UP, kw_cli_local_up},
    {"down", ON_DOWN, kw_cli_local_down},
    {"status", ON_STATUS, kw_cli_local_status},
};

static void usage_print(FILE *out) {
    struct kw_cli_args args = {
        .command = "local", .options = options_table, .option_count = KW_ARRAY_LEN(options_table)};
    kw_cli_help_print(out, &args);
}

static int help(void) {
    usage_print(stdout);
    return KW_EXIT_OK;
}

/* A number of an option into a field. */
static bool number_take(const char *name, const char *text, unsigned low, unsigned high, unsigned *field) {
    uint64_t number;
    if (!kw_cli_args_number(name, text, low, high, &number)) return false;
    *field = (unsigned)number;
    return true;
}

static bool meta_take(struct kw_cli_local_options *options, const char *text) {
    options->meta_given = true;
    if (!number_take("--meta", text, 0, KW_CLI_LOCAL_META_MAX, &options->meta)) return false;
    if (options->meta == 0 || options->meta % 2 == 1) return true;
    kw_report_error("--meta must be 0, 1, 3 or 5. An even number of metadata nodes does not improve fault tolerance.");
    return false;
}

static bool option_take(struct kw_cli_local_options *options, int id, const char *text) {
    unsigned port = 0;
    switch (id) {
    case OPT_DIR:
        if (text[0] != '\0' && (size_t)snprintf(options->dir, sizeof(options->dir), "%s", text) < PATH_MAX) return true;
        kw_report_error("--dir requires a directory path.");
        return false;
    case OPT_SHARDS:
        options->shards_given = true;
        return number_take("--shards", text, 1, KW_CLI_LOCAL_SHARDS_MAX, &options->shards);
    case OPT_REPLICAS:
        options->replicas_given = true;
        return number_take("--replicas", text, 0, KW_CLI_LOCAL_REPLICAS_MAX, &options->replicas);
    case OPT_META: return meta_take(options, text);
    case OPT_PORT:
        options->port_given = true;
        if (!number_take("--port", text, 0, UINT16_MAX, &port)) return false;
        options->port = (uint16_t)port;
        return true;
    case OPT_SERVER: options->server = text; return true;
    case OPT_TIMEOUT: return number_take("--timeout", text, 1, 3600, &options->timeout_s);
    case OPT_NO_MODULE: options->no_module = true; return true;
    case OPT_WIPE: options->wipe = true; return true;
    case OPT_JSON: options->json = true; return true;
    default: return false;
    }
}

/* False: the command ends with the exit code *code. */
static bool options_parse(struct kw_cli_local_options *options, const struct action *action, int argc, char **argv,
                          int *code) {
    char command[16];
    (void)snprintf(command, sizeof(command), "local %s", action->name);
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = command,
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table),
                               .mask = action->mask};
    int id;
    *code = KW_EXIT_USAGE;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) {
            *code = kw_cli_help(&args);
            return false;
        }
        if (id == KW_CLI_ARGS_WORD) {
            kw_report_error("Unexpected argument '%s'. See `keyway-cli local --help`.", args.value);
            return false;
        }
        if (!option_take(options, id, args.value)) return false;
    }
    if (options->shards * (1 + options->replicas) > KW_CLI_LOCAL_NODES_MAX) {
        kw_report_error("Too many nodes: --shards %u with --replicas %u exceeds the limit of %d Redis nodes.",
                        options->shards, options->replicas, KW_CLI_LOCAL_NODES_MAX);
        return false;
    }
    return true;
}

int kw_cli_command_local(int argc, char **argv) {
    if (argc < 2) {
        usage_print(stderr);
        return KW_EXIT_USAGE;
    }
    if (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "help") == 0) return help();
    struct kw_cli_local_options options = {
        .dir = DEFAULT_DIR,
        .shards = DEFAULT_SHARDS,
        .replicas = DEFAULT_REPLICAS,
        .meta = DEFAULT_META,
        .port = KW_CLI_LOCAL_PROXY_PORT,
        .timeout_s = DEFAULT_TIMEOUT_S,
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(actions); i++) {
        if (strcmp(argv[1], actions[i].name) != 0) continue;
        int code;
        if (!options_parse(&options, &actions[i], argc - 1, argv + 1, &code)) return code;
        return actions[i].run(&options);
    }
    const char *near = kw_cli_args_nearest(argv[1], actions, KW_ARRAY_LEN(actions), sizeof(actions[0]));
    kw_report_error("Unknown subcommand 'local %s'. Use up, down or status.%s%s%s", argv[1],
                    near != NULL ? " Did you mean '" : "", near != NULL ? near : "", near != NULL ? "'?" : "");
    return KW_EXIT_USAGE;
}
