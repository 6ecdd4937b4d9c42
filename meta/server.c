/*
 * Startup validates the settings, binds the ports, opens the data directory and then accepts clients. Shutdown stops
 * accepting, transfers leadership to avoid an election (for up to a second), closes the leader's tasks and the Raft
 * node, flushes the remaining replies and closes the connections.
 *
 * server.h lists the exit codes. A disk failure exits immediately, which is safe because every acknowledged entry is
 * stored on a majority of the nodes.
 */
#include "meta/server.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#include "base/error.h"
#include "base/log.h"
#include "base/net/bind.h"
#include "base/net/descriptors.h"
#include "base/status/site.h"
#include "base/systemd.h"
#include "base/tls/tls.h"
#include "meta/api/api.h"
#include "meta/failover/failover.h"
#include "meta/locks/events.h"
#include "meta/locks/leases.h"
#include "meta/machine/machine.h"
#include "meta/migration/migrator.h"
#include "meta/proxies/registry.h"
#include "meta/settings/settings.h"
#include "meta/status/status.h"
#include "meta/topology/observer.h"
#include "raft/node.h"

enum {
    TRANSFER_TIMEOUT_MS = 1000,
    WHY_SIZE = 1024,
    RESERVED_FDS = 512, /* file descriptors for peers, Redis nodes and files */
};

struct kw_meta_server {
    uv_loop_t loop;
    struct kw_daemon_signals signals;
    uv_timer_t transfer_timer; /* bounds the leadership transfer */
    struct kw_config *cfg;
    struct kw_meta_settings *settings;
    struct kw_meta_identity identity;
    struct kw_raft_node *raft_node;
    struct kw_observer *observer;
    struct kw_failover *failover;
    struct kw_leases *leases;
    struct kw_migrator *migration;
    struct kw_control_link_auth nodes_auth; /* for the Redis nodes; borrows from the settings */
    struct kw_api *api;
    bool stopping, closing;
};

static void report_fatal(const struct kw_meta_settings *settings, const char *why) {
    fprintf(stderr, "keyway-meta: %s\n", why);
    if (settings->daemon.logfile[0]) kw_log(KW_LOG_WARNING, "%s", why);
}

/* ---- Raft node events */

static void update_leader_work(struct kw_meta_server *server) {
    kw_observer_update(server->observer, kw_raft_node_role(server->raft_node) == KW_ROLE_LEADER);
    kw_failover_update(server->failover);
    kw_migrator_update(server->migration);
    kw_leases_update(server->leases, kw_raft_node_role(server->raft_node) == KW_ROLE_LEADER);
}

static void on_applied(void *ctx) {
    struct kw_meta_server *server = ctx;
    if (server->closing || !server->observer) return;
    kw_api_watch_on_applied(server->api);
    update_leader_work(server);
}

static void on_role(void *ctx) {
    struct kw_meta_server *server = ctx;
    if (server->closing || !server->observer) return;
    kw_api_on_role_change(server->api);
    update_leader_work(server);
}

static void on_fatal(void *ctx, int code, const char *why) {
    struct kw_meta_server *server = ctx;
    report_fatal(server->settings, why);
    kw_daemon_remove_pidfile(server->settings->daemon.pidfile);
    _exit(code == KW_EINVALID ? KW_META_EXIT_DATA_DIR : KW_META_EXIT_DISK);
}

/* ---- runtime configuration changes */

int kw_meta_server_apply_log(void *server, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    kw_daemon_configure_log(&((struct kw_meta_server *)server)->settings->daemon);
    return 0;
}

int kw_meta_server_apply_auth(void *server, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    struct kw_meta_server *self = server;
    self->nodes_auth.user = self->settings->cluster_username;
    self->nodes_auth.password = self->settings->cluster_password;
    self->nodes_auth.generation++;
    if (self->observer) kw_observer_reload_auth(self->observer);
    return 0;
}

int kw_meta_server_apply_maxclients(void *server, char *why, size_t why_size) {
    return kw_descriptors_check(((struct kw_meta_server *)server)->settings->maxclients, RESERVED_FDS, why, why_size);
}

/* ---- shutdown */

static void on_api_closed(void *ctx) {
    struct kw_meta_server *server = ctx;
    server->api = NULL;
    kw_daemon_signals_close(&server->signals);
    uv_close((uv_handle_t *)&server->transfer_timer, NULL);
}

static void on_raft_node_closed(void *ctx) {
    struct kw_meta_server *server = ctx;
    server->raft_node = NULL;
    kw_api_close(server->api, on_api_closed, server);
}

static void close_all(struct kw_meta_server *server) {
    if (server->closing) return;
    server->closing = true;
    uv_timer_stop(&server->transfer_timer);
    kw_api_stop_serving(server->api);
    kw_observer_close(server->observer);
    server->observer = NULL; /* a reload can still call kw_meta_server_apply_auth() */
    kw_migrator_close(server->migration);
    kw_failover_close(server->failover);
    kw_leases_close(server->leases);
    kw_raft_node_close(server->raft_node, on_raft_node_closed, server);
}

static void on_transfer_timer(uv_timer_t *timer) {
    close_all(timer->data);
}

static void on_transferred(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_meta_server *server = ctx;
    if (server->closing) return;
    kw_log(KW_LOG_NOTICE, "Leadership was %stransferred%s%s.", code ? "not " : "", code ? ": " : "",
           code ? kw_error_text(code) : "");
    /* The Raft node must not be closed from its own callback, so defer to the timer. */
    uv_timer_start(&server->transfer_timer, on_transfer_timer, 0, 0);
}

static void stop(void *ctx) {
    struct kw_meta_server *server = ctx;
    if (server->stopping) return;
    server->stopping = true;
    kw_systemd_notify("STOPPING=1");
    kw_api_stop_accepting(server->api);
    uv_timer_start(&server->transfer_timer, on_transfer_timer, TRANSFER_TIMEOUT_MS, 0);
    if (kw_raft_node_members_transfer_leadership(server->raft_node, 0, on_transferred, server) != 0)
        uv_timer_start(&server->transfer_timer, on_transfer_timer, 0, 0);
}

static void on_signal(void *ctx, const char *name) {
    struct kw_meta_server *server = ctx;
    if (server->stopping) {
        kw_log(KW_LOG_WARNING,
               "Received a second signal (%s). Exiting immediately without replying to pending requests.", name);
        _exit(1);
    }
    kw_log(KW_LOG_NOTICE, "Received %s. Shutting down.", name);
    stop(server);
}

/* ---- startup */

/* The features of the API, in the order in which their hooks run. */
const struct kw_api_feature *const kw_meta_features[] = {
    &kw_proxy_registry_feature,
    &kw_proxy_relay_feature,
    &kw_meta_script_cache_feature,
    &kw_families_feature,
    &kw_attach_feature,
    &kw_backup_feature,
    &kw_config_feature,
    &kw_connection_feature,
    &kw_failover_feature,
    &kw_help_feature,
    &kw_host_drain_feature,
    &kw_info_feature,
    &kw_lock_feature,
    &kw_lock_info_feature,
    &kw_status_shards_feature,
    &kw_members_feature,
    &kw_migration_feature,
    &kw_node_config_feature,
    &kw_status_feature,
    &kw_tables_feature,
    &kw_status_site_feature,
    &kw_status_reports_feature,
    &kw_history_feature,
    &kw_host_events_feature,
    &kw_learning_feature,
    &kw_status_access_feature,
    &kw_users_feature,
    NULL,
};

/* Members that are addressed by their TLS ports also use TLS for Raft, regardless of tls-replication. */
static int start_tls(const struct kw_meta_server *server, char *why, size_t why_size) {
    const struct kw_tls_settings *tls = &server->settings->tls;
    struct kw_tls_uses uses = {.accepts = tls->port || tls->replication || server->settings->metrics.tls};
    uses.dials[KW_TLS_NODES] = tls->cluster;
    uses.dials[KW_TLS_META] = server->identity.address.port == tls->port;
    uses.dials[KW_TLS_RAFT] = tls->replication || uses.dials[KW_TLS_META];
    return kw_tls_start(tls, &uses, why, why_size);
}

static int open_api(struct kw_meta_server *server, char *why, size_t why_size) {
    struct kw_api_options options = {
        .cfg = server->cfg,
        .settings = server->settings,
        .features = kw_meta_features,
        .on_shutdown = stop,
        .ctx = server,
    };
    return kw_api_open(&server->api, &server->loop, &options, why, why_size);
}

static int open_raft_node(struct kw_meta_server *server, char *why, size_t why_size) {
    const struct kw_meta_settings *settings = server->settings;
    struct kw_raft_node_options options = {
        .machine = &kw_meta_machine,
        .id = (uint64_t)settings->id,
        .address = server->identity.address,
        .bind = settings->bind,
        .dir = settings->dir,
        .secret = settings->secret,
        .alternate_secret = settings->alternate_secret,
        .cluster = settings->cluster_name,
        .peers = server->identity.peer_count ? server->identity.peers : NULL,
        .peer_count = server->identity.peer_count,
        .join = settings->join,
        .election_ms = (unsigned)settings->election_timeout_ms,
        .disk_timeout_ms = (unsigned)settings->disk_timeout_ms,
        .snapshot_entries = (unsigned)settings->snapshot_entries,
        .on_applied = on_applied,
        .on_role = on_role,
        .on_fatal = on_fatal,
        .ctx = server,
    };
    return kw_raft_node_new(&server->raft_node, &server->loop, &options, why, why_size);
}

static void log_ready(const struct kw_meta_settings *settings) {
    const char *cursor = settings->bind;
    struct kw_bind_host at;
    if (!kw_bind_next(&cursor, &at)) return;
    kw_systemd_notify("READY=1");
    kw_log(KW_LOG_NOTICE, "Ready to accept connections as node %lld on %.*s:%lld.", settings->id, (int)at.len, at.host,
           settings->port ? settings->port : settings->tls.port);
}

/* Opens the API, the Raft node and the metrics port. Returns 0, or an exit code with the reason in `why`. */
static int open_all(struct kw_meta_server *server, char *why, size_t why_size) {
    if (kw_meta_settings_check(server->settings, &server->identity, why, why_size) ||
        start_tls(server, why, why_size) || open_api(server, why, why_size))
        return KW_META_EXIT_CONFIG;
    int err = open_raft_node(server, why, why_size);
    if (err) return err == KW_EIO ? KW_META_EXIT_CONFIG : KW_META_EXIT_DATA_DIR;
    /* Open this last, so that its default cannot take a port that is configured for something else. */
    return kw_status_site_open(server->api, why, why_size) ? KW_META_EXIT_CONFIG : 0;
}

static bool proxies_are_fenced(void *ctx, uint64_t version) {
    return kw_proxy_registry_all_acknowledged(((struct kw_meta_server *)ctx)->api, KW_PROXY_FENCED, version);
}

static const struct kw_topology *observe(void *ctx, bool refreshes) {
    struct kw_observer *observer = ((struct kw_meta_server *)ctx)->observer;
    if (refreshes) kw_observer_refresh(observer);
    return observer ? kw_observer_topology(observer) : NULL;
}

/* Creates the observer, failover, migration and lease components. */
static void start_leader_work(struct kw_meta_server *server) {
    const struct kw_meta_settings *settings = server->settings;
    server->nodes_auth =
        (struct kw_control_link_auth){.user = settings->cluster_username, .password = settings->cluster_password};
    struct kw_failover_options options = {
        .raft_node = server->raft_node,
        .settings = settings,
        .auth = &server->nodes_auth,
        .fenced = proxies_are_fenced,
        .observe = observe,
        .ctx = server,
    };
    server->failover = kw_failover_new(&server->loop, &options);
    server->observer =
        kw_observer_new(&server->loop, server->raft_node, kw_failover_node_authority(server->failover), settings);
    struct kw_migration_options migration_options = {.raft_node = server->raft_node,
                                                     .failover = server->failover,
                                                     .auth = &server->nodes_auth,
                                                     .settings = settings};
    server->migration = kw_migrator_new(&server->loop, &migration_options);
    server->leases = kw_leases_new(&server->loop, server->raft_node, kw_lock_events_push, server->api);
}

/* Finds the conflicts that startup would find only by opening the ports. */
static int check_port_conflicts(const struct kw_meta_server *server, char *why, size_t why_size) {
    static const char *const names[] = {"port", "tls-port", "raft-port", "metrics-port"};
    const struct kw_meta_settings *settings = server->settings;
    const long long ports[] = {settings->port, settings->tls.port, server->identity.address.raft_port,
                               kw_site_required_port(&settings->metrics, server->cfg, settings->bind)};
    for (size_t i = 1; i < KW_ARRAY_LEN(ports); i++) {
        for (size_t other = 0; other < i; other++) {
            if (!ports[i] || ports[i] != ports[other]) continue;
            return kw_error_explain(KW_EINVALID, why, why_size,
                                    "Port conflict: '%s' %lld is also used by '%s'. Choose a different port.", names[i],
                                    ports[i], names[other]);
        }
    }
    return 0;
}

bool kw_meta_server_check(struct kw_config *cfg, struct kw_meta_settings *settings) {
    struct kw_meta_server server = {.cfg = cfg, .settings = settings};
    char why[WHY_SIZE] = "";
    if (kw_meta_settings_check(settings, &server.identity, why, sizeof(why)) ||
        check_port_conflicts(&server, why, sizeof(why)) || start_tls(&server, why, sizeof(why))) {
        fprintf(stderr, "keyway-meta: %s\n", why);
        return false;
    }
    kw_tls_stop();
    return true;
}

int kw_meta_server_run(struct kw_config *cfg, struct kw_meta_settings *settings) {
    static struct kw_meta_server instance; /* static, so that a failed startup need not clean up */
    struct kw_meta_server *server = &instance;
    server->cfg = cfg;
    server->settings = settings;
    uv_loop_init(&server->loop);
    server->signals = (struct kw_daemon_signals){.cfg = cfg, .stop = on_signal, .ctx = server};
    kw_daemon_signals_start(&server->signals, &server->loop);
    uv_timer_init(&server->loop, &server->transfer_timer);
    server->transfer_timer.data = server;
    settings->maxclients = kw_descriptors_fit(settings->maxclients, RESERVED_FDS).clients;
    kw_config_bind(cfg, server);
    char why[WHY_SIZE] = "";
    int code = open_all(server, why, sizeof(why));
    if (code) {
        report_fatal(settings, why);
        return code; /* no cleanup; the process exits */
    }
    kw_daemon_write_pidfile(settings->daemon.pidfile);
    start_leader_work(server);
    kw_api_start(server->api, server->raft_node, server->observer, server->failover, server->leases, server->migration);
    on_role(server);
    log_ready(settings);
    uv_run(&server->loop, UV_RUN_DEFAULT);
    kw_log(KW_LOG_NOTICE, "Shutdown complete.");
    kw_daemon_remove_pidfile(settings->daemon.pidfile);
    kw_tls_stop();
    uv_loop_close(&server->loop);
    memset(server, 0, sizeof(*server)); /* so that a leak checker sees anything left allocated */
    return 0;
}
