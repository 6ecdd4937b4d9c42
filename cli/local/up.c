/*
 * `keyway-cli local up`: brings a local cluster from any state to running.
 *
 * It locks the directory, loads or creates the state, starts the nodes, forms and attaches the cluster, starts the
 * proxy, and loads the function library. Every step is idempotent, so the command also works after `down`, a crash or
 * an interrupted `up`.
 *
 * After a failure, the processes that were started keep running, and stay recorded for the next `up` or `down`.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/file.h"
#include "cli/lib/link.h"
#include "cli/lib/port.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cli/manage/library.h"
#include "cluster/redis_reply.h"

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
    long long port = kw_redis_info_number(kw_redis_string(info), "metrics_port");
    if (port > 0) (void)printf("  status    http://127.0.0.1:%lld/\n", port);
    freeReplyObject(info);
    redisFree(proxy);
}

static void result_print(const struct kw_cli_local_state *state, const struct started *started) {
    if (started->nodes + started->metas == 0 && !started->proxy) {
        (void)printf("Already running in %s.\n", state->dir);
    } else {
        const char *base = strrchr(state->server, '/');
        (void)printf("Running in %s: %u of %u nodes started (%s), ", state->dir, started->nodes, state->node_count,
                     base != NULL ? base + 1 : state->server);
        if (state->meta_count > 0) (void)printf("%u of %u metadata nodes, ", started->metas, state->meta_count);
        (void)printf("proxy %s.\n", started->proxy ? "started" : "already running");
    }
    (void)printf("\n  proxy     127.0.0.1:%u", (unsigned)state->proxy_port);
    if (state->cluster_port != 0) (void)printf("; for cluster clients 127.0.0.1:%u", (unsigned)state->cluster_port);
    layout_print(&started->survey);
    ports_print("nodes", state->nodes, state->node_count, started->survey.views, false);
    ports_print("spares", state->nodes, state->node_count, started->survey.views, true);
    ports_print("metadata", state->metas, state->meta_count, NULL, false);
    status_url_print(state);
    (void)printf("\nConnect:  redis-cli -p %u\n", (unsigned)state->proxy_port);
}

/* Nodes that were removed from the cluster count as spares. */
static int start_spares(struct kw_cli_local_state *state, unsigned wanted, struct started *started,
                        uint64_t deadline_ms) {
    unsigned count = 0;
    if (started->survey.spares >= wanted) return 0;
    int rc = kw_cli_local_plan_spares(state, wanted - started->survey.spares);
    if (rc == 0) rc = kw_cli_local_nodes_start(state, &count);
    started->nodes += count;
    return rc == 0 ? kw_cli_local_converge(state, &started->survey, deadline_ms) : rc;
}

/* Starts the Redis and metadata nodes that are not running, and forms and attaches the cluster. */
static int start_backends(struct kw_cli_local_state *state, struct started *started, uint64_t deadline_ms) {
    int rc = kw_cli_local_nodes_start(state, &started->nodes);
    if (rc == 0) rc = kw_cli_local_nodes_wait(state, deadline_ms);
    if (rc == 0) rc = kw_cli_local_metas_start(state, &started->metas);
    if (rc == 0 && !state->formed) rc = kw_cli_local_form(state, deadline_ms);
    if (rc == 0) rc = kw_cli_local_converge(state, &started->survey, deadline_ms);
    if (rc == 0) rc = kw_cli_local_metas_wait(state, deadline_ms);
    if (rc == 0) rc = kw_cli_local_attach(state, deadline_ms);
    return rc;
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

static int cluster_up(struct kw_cli_local_state *state, const struct kw_cli_local_options *options) {
    uint64_t deadline_ms = kw_clock_ms() + options->timeout_s * 1000ULL;
    uint64_t since_ms = 0; /* for a proxy that was already running, any registration counts */
    struct started started = {.proxy = !kw_process_alive(&state->proxy)};
    if (started.proxy && !kw_port_is_free(state->proxy_port)) {
        kw_report_error("Port %u is in use by another process. Choose another port with --port.",
                        (unsigned)state->proxy_port);
        return KW_ELIMIT;
    }
    int rc = kw_cli_local_metas_check(state); /* before starting anything */
    if (rc == 0) rc = start_backends(state, &started, deadline_ms);
    if (rc == 0) rc = start_spares(state, options->spares, &started, deadline_ms);
    if (rc == 0 && started.proxy) {
        since_ms = kw_clock_ms();
        rc = kw_cli_local_proxy_start(state, &started.survey, options->bind);
    }
    if (rc == 0) rc = kw_cli_local_proxy_wait(state, deadline_ms);
    if (rc == 0) rc = kw_cli_local_wait_registered(state, since_ms, deadline_ms);
    if (rc == 0) rc = kw_cli_local_proxy_wait_cross_slot(state, deadline_ms);
    if (rc == 0 && started.proxy) library_load(state);
    if (rc == 0) result_print(state, &started);
    kw_cli_local_survey_deinit(&started.survey);
    return rc;
}

int kw_cli_local_up(const struct kw_cli_local_options *options) {
    struct kw_cli_local_state state = {0};
    if (kw_file_create_directories(options->dir, 0755) != 0 || realpath(options->dir, state.dir) == NULL) {
        kw_report_error("Cannot create directory %s: %s.", options->dir, strerror(errno));
        return KW_EXIT_FAILED;
    }
    int lock = kw_cli_local_acquire(state.dir, "write to");
    if (lock < 0) return KW_EXIT_FAILED;
    int rc = kw_cli_local_plan(&state, options);
    if (rc == 0 && !options->no_module) kw_cli_local_find_module(state.module);
    if (rc == 0) rc = cluster_up(&state, options);
    close(lock);
    return rc == 0 ? KW_EXIT_OK : KW_EXIT_FAILED;
}
