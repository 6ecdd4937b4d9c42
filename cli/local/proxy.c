/*
 * Runs the proxy of a local cluster, using the keyway-proxy next to this program.
 *
 * Its configuration file has mode 0600, because it may contain the metadata secret. The proxy is ready once a read and
 * a write reach every primary. The write deletes a nonexistent key, so it leaves no data.
 *
 * Starting fails if the program is missing, its port is taken, or it exits or is not ready by the deadline. The end of
 * its log is then shown.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/str.h"
#include "cli/connect/link.h"
#include "cli/connect/target.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cluster/redis_reply.h"

#define PROXY_NAME "keyway-proxy"
#define LOG_NAME   "proxy.log"
#define CONF_NAME  "proxy.conf"

enum { PROXY_TIMEOUT_MS = 3000, POLL_MS = 50 };
enum { CLUSTER_PORT_OFFSET = 100 }; /* preferred distance to the port for cluster clients */
enum { METRICS_PORT = 9379 };       /* the proxy's default */

/* Skips the spares if there is a `survey`. */
static void addresses_print(struct kw_str *out, const char *directive, const struct kw_cli_local_node *nodes,
                            unsigned count, const struct kw_cli_local_survey *survey) {
    kw_str_append_text(out, directive);
    for (unsigned i = 0, listed = 0; i < count; i++) {
        if (survey == NULL || !survey->views[i].spare)
            kw_str_printf(out, "%c127.0.0.1:%u", listed++ > 0 ? ',' : ' ', (unsigned)nodes[i].port);
    }
    kw_str_append_text(out, "\n");
}

/* Returns a free metrics port for a second cluster on this host, or 0. */
static unsigned metrics_port_find(const struct kw_cli_local_state *state) {
    for (uint16_t port = kw_cli_local_port_find_any(); port != 0; port++) {
        if (port != state->proxy_port && port != state->cluster_port && kw_cli_local_port_is_free(port)) return port;
    }
    return 0;
}

/* Always lists the Redis nodes, as a fallback for when the metadata service is unreachable. */
static bool conf_write(const struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                       const char *bind) {
    struct kw_str text = {0};
    kw_str_printf(&text, "# Written by keyway-cli at each start.\nport %u\ncluster-port %u\nbind %s\n",
                  (unsigned)state->proxy_port, (unsigned)state->cluster_port, bind != NULL ? bind : "127.0.0.1");
    addresses_print(&text, "cluster-nodes", state->nodes, survey->count, survey);
    kw_str_append_text(&text, "logfile " LOG_NAME "\npidfile proxy.pid\n");
    if (state->proxy_port != KW_CLI_LOCAL_PROXY_PORT || !kw_cli_local_port_is_free(METRICS_PORT))
        kw_str_printf(&text, "metrics-port %u\n", metrics_port_find(state));
    else if (bind != NULL) /* by default, the port serves only local clients */
        kw_str_printf(&text, "metrics-port %u\n", (unsigned)METRICS_PORT);
    bool good = true;
    if (state->meta_count > 0) {
        char secret[KW_CLI_SECRET_MAX];
        good = kw_cli_target_read_secret(kw_cli_local_state_path(state, KW_CLI_LOCAL_SECRET), secret) == 0;
        addresses_print(&text, "meta-nodes", state->metas, state->meta_count, NULL);
        kw_str_printf(&text, "meta-secret %s\n", good ? secret : "");
        explicit_bzero(secret, sizeof(secret));
    } else {
        kw_str_append_text(&text, "meta-nodes \"\"\n"); /* KEYWAY_META_NODES belongs to another cluster */
    }
    good = good && kw_cli_local_dir_write_private(kw_cli_local_state_path(state, CONF_NAME), text.data, text.len);
    kw_str_deinit(&text);
    return good;
}

/* Keeps the port for cluster clients unless it is taken. Call this after the other processes have started. */
static void cluster_port_choose(struct kw_cli_local_state *state) {
    unsigned wanted = state->proxy_port + (unsigned)CLUSTER_PORT_OFFSET;
    if (state->cluster_port != 0 && state->cluster_port != state->proxy_port &&
        kw_cli_local_port_is_free(state->cluster_port))
        return;
    bool free = wanted <= UINT16_MAX && kw_cli_local_port_is_free((uint16_t)wanted);
    state->cluster_port = free ? (uint16_t)wanted : kw_cli_local_port_find_any();
}

bool kw_cli_local_proxy_check_port(const struct kw_cli_local_state *state) {
    if (kw_cli_local_port_is_free(state->proxy_port)) return true;
    return kw_report_error("Port %u is in use by another process. Choose another port with --port.",
                           (unsigned)state->proxy_port);
}

bool kw_cli_local_proxy_start(struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                              const char *bind) {
    KW_ASSERT(survey->count == state->node_count);
    char path[PATH_MAX];
    char *argv[] = {path, CONF_NAME, NULL};
    if (!kw_cli_local_process_find_program(PROXY_NAME, path) || !kw_cli_local_proxy_check_port(state)) return false;
    cluster_port_choose(state);
    return conf_write(state, survey, bind) &&
           kw_cli_local_process_start(state, &state->proxy, argv, state->dir, LOG_NAME);
}

redisContext *kw_cli_local_proxy_open(uint16_t port, unsigned timeout_ms) {
    return kw_cli_link_open_local(port, &(struct kw_cli_login){.password = getenv("KEYWAY_REQUIREPASS")}, timeout_ms);
}

/* Sends a read and a write for one of these slots. Returns false and sets `error` on failure. */
static bool reaches_slots(redisContext *proxy, const struct kw_slot_set *slots, char *error, size_t error_size) {
    KW_ASSERT(kw_slot_set_count(slots) > 0);
    char key[48];
    for (unsigned i = 0;; i++) {
        int len = snprintf(key, sizeof(key), "keyway-cli:probe:%u", i);
        if (kw_slot_set_has(slots, kw_slot_of_key(key, (size_t)len))) break;
    }
    return kw_cli_link_succeeds(proxy, error, error_size, "EXISTS %s", key) &&
           kw_cli_link_succeeds(proxy, error, error_size, "DEL %s", key);
}

static bool proxy_serves(uint16_t port, const struct kw_cli_local_survey *survey, char *error, size_t error_size) {
    (void)snprintf(error, error_size, "it is not accepting connections");
    redisContext *proxy = kw_cli_local_proxy_open(port, PROXY_TIMEOUT_MS);
    bool good = proxy != NULL && kw_cli_link_succeeds(proxy, error, error_size, "PING");
    for (const struct kw_cli_local_view *view = survey->views; good && view < survey->views + survey->count; view++)
        good = view->spare || view->slot_count == 0 || reaches_slots(proxy, &view->slots, error, error_size);
    redisFree(proxy);
    return good;
}

bool kw_cli_local_proxy_wait(const struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                             uint64_t deadline_ms) {
    char error[256];
    for (;; kw_process_pause_ms(POLL_MS)) {
        bool alive = kw_process_alive(&state->proxy);
        if (alive && proxy_serves(state->proxy_port, survey, error, sizeof(error))) return true;
        if (alive && strstr(error, "NOAUTH") != NULL) {
            kw_report_error("The cluster is running, but the proxy requires a password. Set KEYWAY_REQUIREPASS to the "
                            "one that you gave to CONFIG SET or ACL SETUSER, and run this command again.");
            return false;
        }
        if (alive && strstr(error, "restore of a backup") != NULL)
            return kw_report_error("The cluster is running, but a restore has not finished. Run it again, or run "
                                   "`keyway-cli restore --abandon`.");
        if (alive && kw_clock_ms() < deadline_ms) continue;
        if (!alive)
            kw_report_error("The proxy exited.");
        else
            kw_report_error("Timed out waiting for the proxy to serve requests: %s", error);
        kw_report_log_tail(kw_cli_local_state_path(state, LOG_NAME));
        return false;
    }
}

static bool accepts_cross_slot_writes(const struct kw_cli_local_state *state) {
    redisContext *proxy = kw_cli_local_proxy_open(state->proxy_port, PROXY_TIMEOUT_MS);
    redisReply *info = kw_cli_link_command(proxy, "INFO metadata");
    bool accepts = strstr(kw_redis_reply_string(info), "meta_cross_slot_writes:enabled") != NULL;
    freeReplyObject(info);
    redisFree(proxy);
    return accepts;
}

bool kw_cli_local_proxy_wait_cross_slot(const struct kw_cli_local_state *state, uint64_t deadline_ms) {
    if (state->meta_count == 0) return true;
    while (!accepts_cross_slot_writes(state)) {
        if (kw_clock_ms() >= deadline_ms)
            return kw_report_error("Timed out waiting for the proxy to receive the slot map. Run `keyway-cli status "
                                   "--dir %s` for the reason.",
                                   state->dir);
        kw_process_pause_ms(POLL_MS);
    }
    return true;
}
