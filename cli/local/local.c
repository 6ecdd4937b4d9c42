/* The options and actions of `keyway-cli local`. */
#include "cli/local/local.h"

#include <string.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/net/bind.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/report.h"

#define DEFAULT_DIR ".keyway/local"

enum { DEFAULT_SHARDS = 3, DEFAULT_REPLICAS = 1, DEFAULT_META = 3, DEFAULT_TIMEOUT_S = 60 };

enum { ON_UP = 1, ON_DOWN = 2, ON_STATUS = 4 };
static struct kw_cli_local_options request = {
    .dir = DEFAULT_DIR,
    .shards = DEFAULT_SHARDS,
    .replicas = DEFAULT_REPLICAS,
    .meta = DEFAULT_META,
    .port = KW_CLI_LOCAL_PROXY_PORT,
    .timeout_s = DEFAULT_TIMEOUT_S,
};

static bool check_dir(const char *dir) {
    if (strlen(dir) < PATH_MAX) return true;
    kw_report_error("--dir requires a directory path.");
    return false;
}

/* This command reaches the proxy at 127.0.0.1. */
static bool check_bind(const char *addresses) {
    struct kw_bind_host at;
    for (const char *cursor = addresses; !strpbrk(addresses, "\r\n") && kw_bind_next(&cursor, &at);) {
        struct kw_arg host = {at.host, at.len};
        if (kw_arg_equals(host, "*") || kw_arg_equals(host, "0.0.0.0") || kw_arg_equals(host, "127.0.0.1")) return true;
    }
    kw_report_error("--bind must include 127.0.0.1 or *.");
    return false;
}

static bool check_meta_count(const char *value KW_UNUSED) {
    if (request.meta == 0 || request.meta % 2 == 1) return true;
    kw_report_error("--meta must be 0, 1, 3 or 5. An even number of metadata nodes does not improve fault tolerance.");
    return false;
}

static const struct kw_cli_option options[] = {
    {"dir", "DIR", "Use the cluster in this directory (default: " DEFAULT_DIR ")", .string = &request.dir,
     .parse = check_dir},
    {"shards", "N", "Create N shards (default: 3)", .flag = &request.shards_given, .number = &request.shards, .min = 1,
     .max = KW_CLI_LOCAL_SHARDS_MAX, .actions = ON_UP},
    {"replicas", "N", "Create N replicas per shard (default: 1)", .flag = &request.replicas_given,
     .number = &request.replicas, .max = KW_CLI_LOCAL_REPLICAS_MAX, .actions = ON_UP},
    {"spares", "N", "Keep at least N empty Redis nodes running, for trying `shard add` and `node add` (default: 0)",
     .number = &request.spares, .max = KW_CLI_LOCAL_NODES_MAX, .actions = ON_UP},
    {"meta", "N", "Run N metadata nodes: 0, 1, 3 or 5 (default: 3)", .flag = &request.meta_given,
     .number = &request.meta, .max = KW_CLI_LOCAL_META_MAX, .parse = check_meta_count, .actions = ON_UP},
    {"port", "PORT", "Run the proxy on this port, or on any free port if 0 (default: 7379)",
     .flag = &request.port_given, .number = &request.port, .max = UINT16_MAX, .actions = ON_UP},
    {"bind", "ADDRESSES", "Run the proxy on these addresses, which must include 127.0.0.1 or * (default: 127.0.0.1)",
     .string = &request.bind, .parse = check_bind, .actions = ON_UP},
    {"server", "PROGRAM", "Run this Redis or Valkey server, given by name or path (default: redis-server)",
     .string = &request.server, .actions = ON_UP},
    {"no-module", NULL, "Start the Redis nodes without the Keyway module, which disables cross-slot writes",
     .flag = &request.no_module, .actions = ON_UP},
    {"timeout", "SECONDS", "Fail if startup takes longer than this (default: 60)", .number = &request.timeout_s,
     .min = 1, .max = 3600, .actions = ON_UP},
    {"wipe", NULL, "Also delete the cluster's data", .flag = &request.wipe, .actions = ON_DOWN},
    KW_CLI_JSON_OPTION(ON_STATUS),
    {0},
};

static int up(struct kw_cli_context *cli KW_UNUSED) {
    if (request.shards * (1 + request.replicas) <= KW_CLI_LOCAL_NODES_MAX)
        return kw_cli_change("start the local cluster in %s", request.dir) ? kw_cli_local_up(&request) : KW_EXIT_OK;
    kw_report_error("Too many nodes: --shards %u with --replicas %u exceeds the limit of %d Redis nodes.",
                    request.shards, request.replicas, KW_CLI_LOCAL_NODES_MAX);
    return KW_EXIT_USAGE;
}

static int down(struct kw_cli_context *cli KW_UNUSED) {
    return kw_cli_local_down(&request);
}

static int status(struct kw_cli_context *cli) {
    return kw_cli_local_status(request.dir, cli->json);
}

static const struct kw_cli_command actions[] = {
    {"up", up, ON_UP,
     .interrupted = "The processes that have started keep running. Run the same command again to finish, or "
                    "`keyway-cli local down` to stop them."},
    {"down", down, ON_DOWN, .interrupted = "Some processes or files may remain. " KW_CLI_RUN_AGAIN},
    {"status", status, .bit = ON_STATUS},
    {0},
};

const struct kw_cli_command kw_cli_command_local = {
    .name = "local",
    .offline = true,
    .options = options,
    .actions = actions,
    .action_error = KW_CLI_LIST_AND_SUGGEST,
};
