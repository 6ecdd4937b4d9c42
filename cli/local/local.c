/*
 * `keyway-cli local`, and its actions up and down.
 *
 * `up` brings a local cluster from any state to running. It locks the directory, loads or creates the state, starts the
 * nodes, forms and attaches the cluster, starts the proxy, and loads the function library. Every step is idempotent, so
 * the command also works after `down`, a crash or an interrupted `up`. After a failure, the processes that were started
 * keep running, and stay recorded for the next `up` or `down`.
 *
 * `down` stops the processes in the state file, identified by PID and start time. With --wipe, it also deletes the
 * files that `up` created, but only in a directory that has a state file.
 */
#include "cli/local/local.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/file.h"
#include "base/net/bind.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/args.h"
#include "cli/lib/change.h"
#include "cli/lib/report.h"
#include "cli/manage/library.h"
#include "cli/manage/node_config.h"
#include "cluster/redis_reply.h"

#define DEFAULT_DIR ".keyway/local"

enum { DEFAULT_SHARDS = 3, DEFAULT_REPLICAS = 1, DEFAULT_META = 3, DEFAULT_TIMEOUT_S = 60 };

static struct kw_cli_local_options request = {
    .dir = DEFAULT_DIR,
    .shards = DEFAULT_SHARDS,
    .replicas = DEFAULT_REPLICAS,
    .meta = DEFAULT_META,
    .port = KW_CLI_LOCAL_PROXY_PORT,
    .timeout_s = DEFAULT_TIMEOUT_S,
};

/* ---- up */

enum { PROXY_TIMEOUT_MS = 5000 };

/* The processes that this run started, and the cluster that it found. */
struct started {
    struct kw_cli_local_survey survey; /* owned */
    unsigned nodes;
    unsigned metas;
    bool proxy;
};

/* With `views`, prints either the spares or the other nodes. Prints nothing if there are none. */
static void ports_print(const char *title, const struct kw_cli_local_node *nodes, unsigned count,
                        const struct kw_cli_local_view *views, bool spares) {
    unsigned listed = 0;
    for (unsigned i = 0; i < count; i++) {
        if (views != NULL && views[i].spare != spares) continue;
        if (listed == 0) (void)printf("  %-9s", title);
        (void)printf("%s%u", listed > 0 && listed % 12 == 0 ? "\n            " : " ", (unsigned)nodes[i].port);
        listed++;
    }
    if (listed > 0) (void)fputc('\n', stdout);
}

static void layout_print(const struct kw_cli_local_survey *survey) {
    unsigned each = survey->shards > 0 ? survey->replicas / survey->shards : 0;
    bool even = each * survey->shards == survey->replicas;
    for (const struct kw_cli_local_view *view = survey->views; view < survey->views + survey->count; view++)
        even = even && (view->spare || !view->primary || view->replica_count <= each);
    unsigned replicas = even ? each : survey->replicas;
    (void)printf("\n  shards    %u, with %u replica%s %s\n", survey->shards, replicas, KW_CLI_PLURAL(replicas),
                 even ? "each" : "in total");
}

static void status_url_print(const struct kw_cli_local_state *state) {
    redisContext *proxy = kw_cli_local_proxy_open(state->proxy_port, PROXY_TIMEOUT_MS);
    redisReply *info = kw_cli_link_command(proxy, "INFO keyway");
    long long port = kw_redis_reply_info_number(kw_redis_reply_string(info), "metrics_port");
    if (port > 0) (void)printf("  status    http://127.0.0.1:%lld/\n", port);
    freeReplyObject(info);
    redisFree(proxy);
}

static void result_print(const struct kw_cli_local_state *state, const struct started *started) {
    if (started->nodes + started->metas == 0 && !started->proxy) {
        (void)printf("Already running in %s.\n", state->dir);
    } else {
        (void)printf("Running in %s: %u of %u nodes started (%s), ", state->dir, started->nodes, state->node_count,
                     strrchr(state->server, '/') + 1);
        if (state->meta_count > 0) (void)printf("%u of %u metadata nodes, ", started->metas, state->meta_count);
        (void)printf("proxy %s.\n", started->proxy ? "started" : "already running");
        if (started->nodes < state->node_count || started->metas < state->meta_count)
            (void)printf("The other nodes were already running.\n");
    }
    (void)printf("\n  proxy     127.0.0.1:%u", (unsigned)state->proxy_port);
    if (state->cluster_port != 0) (void)printf("; for cluster clients 127.0.0.1:%u", (unsigned)state->cluster_port);
    layout_print(&started->survey);
    ports_print("nodes", state->nodes, state->node_count, started->survey.views, false);
    ports_print("spares", state->nodes, state->node_count, started->survey.views, true);
    ports_print("metadata", state->metas, state->meta_count, NULL, false);
    status_url_print(state);
    (void)printf("\nConnect:  redis-cli -p %u\n", (unsigned)state->proxy_port);
    const char *user = kw_cli_node_config_login().user;
    if (user != NULL) (void)printf("Manage:   export %s=%s   (for keyway-cli)\n", KW_CLI_USER_ENV, user);
}

/* Nodes that were removed from the cluster count as spares. */
static bool start_spares(struct kw_cli_local_state *state, unsigned wanted, struct started *started,
                         uint64_t deadline_ms) {
    if (started->survey.spares >= wanted) return true;
    return kw_cli_local_plan_spares(state, wanted - started->survey.spares) &&
           kw_cli_local_nodes_start(state, &started->nodes) &&
           kw_cli_local_nodes_converge(state, &started->survey, deadline_ms);
}

/* Starts the Redis and metadata nodes that are not running, and forms and attaches the cluster. */
static bool start_backends(struct kw_cli_local_state *state, struct started *started, uint64_t deadline_ms) {
    if (!kw_cli_local_nodes_start(state, &started->nodes) || !kw_cli_local_nodes_wait(state, deadline_ms)) return false;
    if (!kw_cli_local_metas_start(state, &started->metas)) return false;
    if (!state->formed && !kw_cli_local_nodes_form(state, deadline_ms)) return false;
    return kw_cli_local_nodes_converge(state, &started->survey, deadline_ms) &&
           kw_cli_local_metas_wait(state, deadline_ms) &&
           kw_cli_local_metas_attach(state, &started->survey, deadline_ms);
}

/* A failure is only a warning, because the cluster works without the library. */
static void library_load(const struct kw_cli_local_state *state) {
    char why[512] = "cannot connect to the proxy";
    redisContext *proxy = kw_cli_local_proxy_open(state->proxy_port, PROXY_TIMEOUT_MS);
    if (proxy == NULL || !kw_cli_library_load(proxy, why, sizeof(why)))
        kw_report_error("Warning: Cannot load the function library, so the built-in functions are unavailable: %s",
                        why);
    redisFree(proxy);
}

static bool cluster_up(struct kw_cli_local_state *state, struct started *started) {
    if (!request.no_module) kw_cli_local_process_find_module(state->module);
    if (state->module[0] == '\0' && state->meta_count > 0)
        return kw_report_error(
            "The metadata service requires the Keyway module. To run the proxy alone, pass --meta 0.");
    uint64_t deadline_ms = kw_clock_ms() + request.timeout_s * 1000ULL;
    started->proxy = !kw_process_alive(&state->proxy);
    if (started->proxy && !kw_cli_local_proxy_check_port(state)) return false;
    if (!kw_cli_local_metas_check(state)) return false; /* before starting anything */
    if (!start_backends(state, started, deadline_ms)) return false;
    if (!start_spares(state, request.spares, started, deadline_ms)) return false;
    uint64_t since_ms = started->proxy ? kw_clock_ms() : 0; /* any registration of a running proxy counts */
    if (started->proxy && !kw_cli_local_proxy_start(state, &started->survey, request.bind)) return false;
    if (!kw_cli_local_proxy_wait(state, &started->survey, deadline_ms)) return false;
    if (!kw_cli_local_metas_wait_registered(state, since_ms, deadline_ms)) return false;
    if (!kw_cli_local_proxy_wait_cross_slot(state, deadline_ms)) return false;
    if (started->proxy) library_load(state);
    result_print(state, started);
    return true;
}

static int up(struct kw_cli_context *cli KW_UNUSED) {
    struct kw_cli_local_state state = {0};
    if (request.shards * (1 + request.replicas) > KW_CLI_LOCAL_NODES_MAX)
        return KW_FAIL(KW_EXIT_USAGE,
                       "Too many nodes: --shards %u with --replicas %u exceeds the limit of %d Redis nodes.",
                       request.shards, request.replicas, KW_CLI_LOCAL_NODES_MAX);
    if (!kw_cli_change("start the local cluster in %s", request.dir)) return KW_EXIT_OK;
    if (kw_file_create_directories(request.dir, 0755) != 0 || realpath(request.dir, state.dir) == NULL)
        return KW_FAIL(KW_EXIT_FAILED, "Cannot create directory %s: %s.", request.dir, strerror(errno));
    /* The proxy and the metadata nodes inherit their login. */
    const char *user = kw_cli_node_config_login().user;
    if (user != NULL) (void)setenv(KW_CLI_USER_ENV, user, 1);
    int lock = kw_cli_local_dir_lock(state.dir, "write to");
    if (lock < 0) return KW_EXIT_FAILED;
    struct started started = {0};
    bool good = kw_cli_local_plan(&state, &request) && cluster_up(&state, &started);
    kw_free(started.survey.views);
    close(lock);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- down */

static bool data_remove(const struct kw_cli_local_state *state) {
    static const char *const files[] = {"proxy.conf", "proxy.log", "proxy.pid", KW_CLI_LOCAL_SECRET};
    for (size_t i = 0; i < KW_ARRAY_LEN(files); i++) {
        if (unlink(kw_cli_local_state_path(state, files[i])) != 0 && errno != ENOENT) return false;
    }
    if (!kw_cli_local_dir_remove_nodes(state) || kw_cli_local_state_remove(state) != 0) return false;
    (void)rmdir(state->dir); /* fails if the directory contains other files */
    return true;
}

static int down(struct kw_cli_context *cli KW_UNUSED) {
    struct kw_cli_local_state state;
    if (realpath(request.dir, state.dir) == NULL) {
        (void)printf("Nothing is running: directory %s does not exist.\n", request.dir);
        return KW_EXIT_OK;
    }
    int rc = kw_cli_local_state_load(&state);
    if (rc == KW_EUNKNOWN) {
        (void)printf("Nothing is running: there is no local cluster in %s.\n", state.dir);
        return KW_EXIT_OK;
    }
    if (!kw_cli_change("stop the local cluster in %s%s", state.dir, request.wipe ? " and delete its data" : ""))
        return KW_EXIT_OK;
    int lock = kw_cli_local_dir_lock(state.dir, "lock");
    if (lock < 0) return KW_EXIT_FAILED;
    rc = kw_cli_local_dir_load(&state); /* reload under the lock */
    if (rc == KW_EUNKNOWN)
        kw_report_error("Cannot read the state file in %s: the file is corrupt or was not written by keyway-cli.",
                        state.dir);
    bool good = rc == 0 && kw_cli_local_process_stop_all(&state);
    if (good && request.wipe) {
        good = data_remove(&state);
        if (good)
            (void)printf("Deleted the cluster's data.\n");
        else
            kw_report_error("Cannot delete the data in %s: %s.", state.dir, strerror(errno));
    }
    close(lock);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- Command line */

enum { ON_UP = 1, ON_DOWN = 2, ON_STATUS = 4 };

static bool check_dir(const char *dir) {
    if (strlen(dir) < PATH_MAX) return true;
    return kw_report_error("--dir requires a directory path.");
}

/* This command reaches the proxy at 127.0.0.1. */
static bool check_bind(const char *addresses) {
    struct kw_bind_host at;
    for (const char *cursor = addresses; !strpbrk(addresses, "\r\n") && kw_bind_next(&cursor, &at);) {
        struct kw_arg host = {at.host, at.len};
        if (kw_arg_equals(host, "*") || kw_arg_equals(host, "0.0.0.0") || kw_arg_equals(host, "127.0.0.1")) return true;
    }
    return kw_report_error("--bind must include 127.0.0.1 or *.");
}

static bool check_meta_count(const char *value KW_UNUSED) {
    if (request.meta == 0 || request.meta % 2 == 1) return true;
    return kw_report_error(
        "--meta must be 0, 1, 3 or 5. An even number of metadata nodes does not improve fault tolerance.");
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
    {"server", "PROGRAM",
     "Run this Redis or Valkey server, given by name or path (default: redis-server, or valkey-server if that is "
     "missing)",
     .string = &request.server, .actions = ON_UP},
    {"no-module", NULL, "Start the Redis nodes without the Keyway module, which requires --meta 0",
     .flag = &request.no_module, .actions = ON_UP},
    {"timeout", "SECONDS", "Fail if startup takes longer than this (default: 60)", .number = &request.timeout_s,
     .min = 1, .max = 3600, .actions = ON_UP},
    {"wipe", NULL, "Also delete the cluster's data", .flag = &request.wipe, .actions = ON_DOWN},
    KW_CLI_JSON_OPTION(ON_STATUS),
    {0},
};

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

const struct kw_cli_command kw_cli_local_command = {
    .name = "local",
    .offline = true,
    .options = options,
    .actions = actions,
};
