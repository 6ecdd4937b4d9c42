/*
 * The main thread accepts clients and assigns each to the least busy worker. It also runs topology discovery, applies
 * settings and coordinates shutdown. It binds first, so that a port conflict is reported before anything else starts.
 */
#include "proxy/process.h"

#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/dialect.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/net/bind.h"
#include "base/net/listening.h"
#include "base/random.h"
#include "base/status/site.h"
#include "base/systemd.h"
#include "base/tls/tls.h"
#include "base/version.h"
#include "base/warning.h"
#include "cluster/discovery/discovery.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/proxies/proxy_watch.h"
#include "cluster/topology/seeds.h"
#include "lua/registry/script_registry.h"
#include "meta/state/proxy_record.h"
#include "proxy/acl/user_store.h"
#include "proxy/admin/status.h"
#include "proxy/clients/cmd.h"
#include "proxy/core/consistency.h"
#include "proxy/core/executions.h"
#include "proxy/core/outage.h"
#include "proxy/core/server.h"
#include "proxy/core/slot_history.h"
#include "proxy/core/stats.h"
#include "proxy/drain/drain.h"
#include "proxy/drain/virtual_ip.h"
#include "proxy/families/switch.h"
#include "proxy/keyspace/fingerprint.h"
#include "proxy/listener.h"
#include "proxy/meta/module_check.h"
#include "proxy/meta/restore_gate.h"
#include "proxy/meta/sync.h"
#include "proxy/pubsub/mode_query.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/restart/restart.h"
#include "proxy/restart/takeover.h"
#include "proxy/sentinel/sentinel.h"
#include "proxy/txn/placement/advice.h"
#include "proxy/worker_loop.h"

enum { TOPOLOGY_TIMEOUT_MS = 500, METADATA_TIMEOUT_MS = 3000, TICK_MS = 1000 };

struct kw_process {
    struct kw_server server; /* shared with the workers */
    uv_loop_t loop;
    struct kw_daemon_signals signals;
    uv_timer_t tick; /* drives rate-limited logging, and retries check_shards() */
    struct kw_listener *listener;
    struct kw_discovery *discovery;
    struct kw_admin_status *status; /* owned */
    struct kw_proxy_watch *proxies; /* owned */
    struct kw_sentinel *sentinel;   /* owned; NULL without a Sentinel port, and once the listener is closed */
    struct kw_settings *settings;   /* borrowed */
    uv_thread_t joiner;
    struct kw_topology *topology;        /* owned reference */
    uv_timer_t startup_timer;            /* bounds the wait for the first topology and the metadata */
    bool topology_known, families_known; /* also set when the wait times out */
    bool topology_timed_out;             /* the topology did not arrive in time */
    struct kw_fingerprint *fingerprint;  /* owned; set while it runs, which is only without a metadata service */
    struct kw_mode_query *mode_query;    /* owned; set while it runs, which is only with one */
    bool shards_checked;                 /* neither of the two needs to run again */
    struct kw_module_check module_check;
    struct kw_takeover *takeover; /* borrowed; NULL unless this process has replaced another */
    bool paused;                  /* the other process of a hot restart accepts the clients */
    bool signaled, stopping;
    bool workers_done;
};

/* Publishes to the workers which of the announced proxies are unreachable. */
static void on_proxies(void *ctx) {
    struct kw_process *process = ctx;
    struct kw_limits *limits = atomic_load(&process->server.limits);
    uint64_t absent[KW_PROXIES_WORDS] = {0};
    for (unsigned i = 0; i < limits->proxies.count && i < KW_SEEDS_MAX; i++) {
        if (kw_proxy_watch_absent(process->proxies, &limits->proxies.list[i])) absent[i / 64] |= 1ULL << (i % 64);
    }
    for (unsigned i = 0; i < KW_PROXIES_WORDS; i++) atomic_store(&limits->absent_proxies[i], absent[i]);
}

static void watch_proxies(struct kw_process *process) {
    const struct kw_limits *limits = kw_server_limits(&process->server);
    if (!process->proxies) return;
    kw_proxy_watch_set(process->proxies, &limits->proxies, limits->password);
    on_proxies(process);
}

static void settings_changed(struct kw_process *process) {
    /* The old limits stay allocated because a worker may be reading them. They are few and small. */
    struct kw_limits *limits = kw_settings_limits_new(process->settings, atomic_load(&process->server.limits));
    atomic_store_explicit(&process->server.limits, limits, memory_order_release);
    watch_proxies(process);
    if (process->discovery) {
        kw_discovery_set_auth(process->discovery, process->settings->cluster_username,
                              process->settings->cluster_password);
    }
}

static int apply_limits(void *process, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    settings_changed(process);
    return 0;
}

static int apply_durable(void *process, char *why, size_t why_size) {
    struct kw_process *self = process;
    int err = kw_settings_check_durable(self->settings, why, why_size);
    if (err) return err;
    settings_changed(self);
    if (self->server.meta_sync) kw_meta_sync_record_durable(self->server.meta_sync);
    return 0;
}

static int apply_cluster_username(void *process, char *why, size_t why_size) {
    struct kw_process *self = process;
    int err = kw_settings_check_usernames(self->settings, why, why_size);
    if (!err) settings_changed(self);
    return err;
}

static int apply_requirepass(void *process, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    struct kw_process *self = process;
    settings_changed(self);
    kw_user_store_apply_requirepass(self->server.user_store);
    return 0;
}

/* The workers switch in on_cluster_settings(). */
static int apply_channels_spread(void *process, char *why, size_t why_size) {
    const struct kw_meta_sync *sync = ((struct kw_process *)process)->server.meta_sync;
    if (sync && kw_meta_sync_is_applying(sync)) return 0;
    return kw_error_explain(
        KW_EINVALID, why, why_size,
        "all proxies must use the same value. Run KEYWAY CONFIG SET, or see docs/develop/pubsub.md");
}

static int apply_maxclients(void *process, char *why, size_t why_size) {
    struct kw_process *self = process;
    return kw_client_limit_set(&self->server.client_limit, self->settings, why, why_size);
}

static int apply_log(void *process, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    kw_daemon_configure_log(&((struct kw_process *)process)->settings->daemon);
    return 0;
}

const struct kw_settings_hooks kw_settings_hooks = {
    .apply_limits = apply_limits,
    .apply_durable = apply_durable,
    .apply_cluster_username = apply_cluster_username,
    .apply_requirepass = apply_requirepass,
    .apply_channels_spread = apply_channels_spread,
    .apply_maxclients = apply_maxclients,
    .apply_log = apply_log,
};

/* Returns true if the ACL users are only slow to load. Without them, commands such as KEYWAY and LOCK would fail. */
static bool awaits_users(const struct kw_process *process) {
    const struct kw_server *server = &process->server;
    return uv_is_active((const uv_handle_t *)&process->startup_timer) && process->topology &&
           process->topology->primary_count > 0 && server->meta_sync && kw_meta_sync_has_leader(server->meta_sync) &&
           !kw_user_store_is_ready(server->user_store);
}

/* Starts accepting clients once the slot owners, the key families and the ACL users are known. */
static void accept_if_ready(struct kw_process *process) {
    if (!process->topology_known || !process->families_known || process->stopping || awaits_users(process)) return;
    if (process->fingerprint || process->mode_query || process->module_check.round) return;
    uv_timer_stop(&process->startup_timer);
    if (!process->topology) kw_outage_set_reachable(&process->server, false);
    if (!process->paused) kw_listener_start(process->listener);
    kw_admin_status_set_phase(process->status, KW_STATUS_SERVING);
    kw_sentinel_start(process->sentinel);
    kw_systemd_notify("STATUS=Serving clients");
}

static void on_families_known(void *ctx) {
    struct kw_process *process = ctx;
    process->families_known = true;
    accept_if_ready(process);
}

/* Sends the topology to the workers, once the ACL users, the stored key names and any restore are known. */
static void share_topology(void *ctx) {
    struct kw_process *process = ctx;
    if (!process->topology || !kw_user_store_is_ready(process->server.user_store)) return;
    bool names_are_known = process->settings->meta_nodes[0] || process->shards_checked;
    bool restore_is_known = !process->server.restore_gate || kw_restore_gate_is_known(process->server.restore_gate);
    if (!(names_are_known && restore_is_known) && process->topology->primary_count > 0) return;
    for (unsigned i = 0; i < process->server.worker_count; i++)
        kw_worker_loop_post_topology(&process->server.workers[i], process->topology);
    process->topology_known = true;
    accept_if_ready(process);
}

static void on_fingerprint_checked(void *ctx, bool is_agreed) {
    struct kw_process *process = ctx;
    kw_fingerprint_free(process->fingerprint);
    process->fingerprint = NULL;
    process->shards_checked = is_agreed;
    if (!process->stopping) share_topology(process);
    on_families_known(process);
}

static void end_mode_query(struct kw_process *process) {
    kw_mode_query_free(process->mode_query);
    process->mode_query = NULL;
    accept_if_ready(process);
}

static void on_mode_queried(void *ctx, const enum kw_channels_spread *spread) {
    struct kw_process *process = ctx;
    process->shards_checked = spread != NULL;
    if (spread) kw_pubsub_lane_assume_mode(&process->server, *spread);
    end_mode_query(process);
}

static void on_cluster_settings(void *ctx) {
    struct kw_process *process = ctx;
    kw_pubsub_lane_set_mode(&process->server, (enum kw_channels_spread)process->settings->channels_spread);
    process->shards_checked = true;
    if (process->mode_query) end_mode_query(process);
}

/* Reads the settings that all proxies must share from the shards, unless the metadata service has provided them. */
static void check_shards(struct kw_process *process) {
    const struct kw_topology *topology = process->topology;
    const struct kw_settings *settings = process->settings;
    bool is_running = process->fingerprint || process->mode_query;
    if (process->shards_checked || is_running || process->stopping) return;
    if (!topology || topology->primary_count == 0) return;
    if (settings->meta_nodes[0]) {
        process->mode_query = kw_mode_query_new(&process->loop, topology, settings, on_mode_queried, process);
    } else {
        process->fingerprint =
            kw_fingerprint_check(&process->loop, topology, settings, on_fingerprint_checked, process);
    }
}

static void on_module_checked(void *process) {
    accept_if_ready(process);
}

static void on_topology(void *ctx, struct kw_topology *topology) {
    struct kw_process *process = ctx;
    if (process->stopping) return;
    kw_topology_unref(process->topology);
    process->topology = kw_topology_ref(topology);
    kw_admin_status_set_topology(process->status, process->discovery, topology);
    kw_outage_set_reachable(&process->server, kw_topology_served_slots(topology) > 0);
    kw_dialect_select(topology->server_name, topology->server_version);
    /* Assume the newer commands exist unless the server is Redis 7.0 or older. */
    const char *version = topology->server_version;
    kw_command_accept_newer(strcmp(topology->server_name, "redis") != 0 || strtod(version, NULL) > 7.05);
    kw_client_limit_set_nodes(&process->server.client_limit, process->settings, topology->node_count);
    kw_module_check_start(&process->module_check, &process->loop, topology, process->settings);
    check_shards(process);
    if (process->server.meta_sync) kw_meta_sync_on_topology(process->server.meta_sync, topology);
    if (process->server.restore_gate) kw_restore_gate_set_topology(process->server.restore_gate, topology);
    kw_user_store_set_topology(process->server.user_store, topology);
    kw_slot_history_set_topology(process->server.moves.history, topology);
    share_topology(process);
}

static int learn_commands(void *ctx, const struct redisReply *reply) {
    int learned = kw_command_registry_learn_reply(reply);
    kw_user_store_validate_commands(((struct kw_process *)ctx)->server.user_store);
    return learned;
}

static void on_stranded(void *ctx) {
    struct kw_process *process = ctx;
    atomic_store(&process->server.stranded, true);
}

/* Assigns the client to the least busy worker, breaking ties round-robin. */
static void on_client(void *ctx, int fd, unsigned port_kind, const struct kw_origin *origin) {
    struct kw_process *process = ctx;
    static unsigned next_worker;
    if (port_kind & KW_PORT_SENTINEL) {
        kw_sentinel_accept(process->sentinel, fd, port_kind & KW_PORT_TLS);
        return;
    }
    unsigned best = next_worker++ % process->server.worker_count;
    size_t min_load = atomic_load_explicit(&process->server.workers[best].clients.load, memory_order_relaxed);
    for (unsigned i = 0; i < process->server.worker_count; i++) {
        size_t load = atomic_load_explicit(&process->server.workers[i].clients.load, memory_order_relaxed);
        if (load < min_load) {
            min_load = load;
            best = i;
        }
    }
    kw_worker_loop_post_client(&process->server.workers[best], fd, port_kind, origin);
}

static bool may_accept(void *ctx, int fd) {
    struct kw_process *process = ctx;
    size_t clients = kw_sentinel_client_count(process->sentinel);
    for (unsigned i = 0; i < process->server.worker_count; i++) {
        clients += atomic_load_explicit(&process->server.workers[i].clients.load, memory_order_relaxed);
    }
    if (kw_client_limit_allows(&process->server.client_limit, clients, fd)) return true;
    kw_warning("clients", 1,
               "Rejecting connections because 'maxclients' (%lld) is reached. Run KEYWAY CLIENTS to see the connected "
               "clients. Raise 'maxclients', or set 'timeout' to close idle connections.",
               atomic_load(&process->server.client_limit.clients));
    atomic_fetch_add(&process->server.rejected_connections, 1);
    return false;
}

static void on_startup_timeout(uv_timer_t *timer) {
    struct kw_process *process = timer->data;
    if (process->topology_timed_out) {
        kw_user_store_stop_waiting(process->server.user_store);
        if (process->server.meta_sync) kw_meta_sync_stop_waiting(process->server.meta_sync);
    } else {
        uv_timer_start(timer, on_startup_timeout, METADATA_TIMEOUT_MS, 0);
    }
    process->families_known |= !process->settings->meta_nodes[0];
    process->topology_known = process->topology_timed_out = true;
    accept_if_ready(process);
}

/* This message follows the last ones of the workers. */
static void on_workers_done(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct kw_process *process = ctx;
    process->workers_done = true;
}

static void join_workers(void *arg) {
    struct kw_process *process = arg;
    KW_ASSERT(process->stopping);
    for (unsigned i = 0; i < process->server.worker_count; i++) kw_worker_loop_join(&process->server.workers[i]);
    kw_mailbox_call(&process->server.mailbox, on_workers_done, process);
}

static void on_discovery_closed(void *ctx) {
    ((struct kw_process *)ctx)->discovery = NULL;
}

static void on_meta_sync_closed(void *ctx) {
    struct kw_process *process = ctx;
    process->server.meta_sync = NULL;
    kw_discovery_close(process->discovery, on_discovery_closed, process);
}

static void on_wakeup(uv_async_t *handle) {
    struct kw_process *process = handle->data;
    kw_mailbox_run(&process->server.mailbox, NULL); /* before the flag is read; see kw_server_refresh_topology() */
    if (atomic_exchange(&process->server.refresh_requested, false) && process->discovery && !process->stopping) {
        unsigned slot = atomic_exchange(&process->server.redirected_slot, 0);
        if (slot) kw_discovery_prefer_owner(process->discovery, slot - 1);
        kw_discovery_refresh_soon(process->discovery);
    }
    if (!process->workers_done || uv_is_closing((uv_handle_t *)handle)) return;
    kw_admin_status_close(process->status);
    kw_user_store_close(process->server.user_store);
    if (process->server.meta_sync) {
        kw_meta_sync_close(process->server.meta_sync, on_meta_sync_closed, process);
        kw_restore_gate_close(process->server.restore_gate);
        process->server.restore_gate = NULL;
    } else {
        kw_discovery_close(process->discovery, on_discovery_closed, process);
    }
    kw_proxy_watch_close(process->proxies);
    process->proxies = NULL;
    kw_module_check_deinit(&process->module_check);
    kw_fingerprint_free(process->fingerprint);
    kw_mode_query_free(process->mode_query);
    process->mode_query = NULL;
    kw_drain_close(process->server.drain);
    kw_restart_close(process->server.restart);
    uv_close((uv_handle_t *)&process->server.mailbox.wakeup, NULL);
    kw_daemon_signals_close(&process->signals);
    uv_close((uv_handle_t *)&process->tick, NULL);
    uv_close((uv_handle_t *)&process->startup_timer, NULL);
}

/* The final drain is about to close the clients. */
static void stop_accepting(void *ctx, enum kw_drain_exit how) {
    struct kw_process *process = ctx;
    /* During a hot restart, the other process may go on serving the same sockets. */
    bool shares_ports = how == KW_DRAIN_REPLACED || process->server.taking_over || kw_listening_is_handed_over();
    if (!shares_ports) kw_listener_hold_virtual_ip(process->listener, process->settings->virtual_ip);
    kw_listener_close(process->listener);
}

/* The final drain has begun to close the clients. */
static void stop_serving(void *ctx, enum kw_drain_exit how) {
    struct kw_process *process = ctx;
    process->stopping = true;
    kw_admin_status_set_phase(process->status, KW_STATUS_STOPPING);
    if (how != KW_DRAIN_REPLACED) kw_sentinel_refresh(process->sentinel); /* sends its clients elsewhere */
    kw_sentinel_close(process->sentinel);
    process->sentinel = NULL;
    kw_server_broadcast(&process->server, kw_worker_loop_exit_if_drained, NULL);
    uv_thread_create(&process->joiner, join_workers, process);
}

static void on_signal(void *ctx, const char *name) {
    struct kw_process *process = ctx;
    if (process->signaled) {
        kw_log(KW_LOG_WARNING,
               "Received a second signal (%s). Exiting immediately without completing in-flight requests.", name);
        _exit(1);
    }
    process->signaled = true;
    if (kw_drain_is_final(process->server.drain)) return; /* it has been replaced, and is already exiting */
    bool replaced = kw_listening_is_handed_over();
    kw_takeover_stop(process->takeover);
    kw_restart_cancel(process->server.restart);
    char reason[32];
    snprintf(reason, sizeof(reason), "Received %s", name);
    /* Ctrl-C does not wait. Neither does a proxy that has never been ready. */
    bool graceful = strcmp(name, "SIGTERM") == 0 && process->topology_known && process->families_known;
    kw_systemd_notify("STOPPING=1\nSTATUS=Draining the client connections");
    enum kw_drain_exit how = replaced ? KW_DRAIN_REPLACED : KW_DRAIN_GRACEFUL;
    kw_drain_and_exit(process->server.drain, graceful ? how : KW_DRAIN_IMMEDIATE, reason);
}

/* ---- hot restart, in the old process (restart/restart.h) */

static unsigned served_slots(void *ctx) {
    return kw_topology_served_slots(((struct kw_process *)ctx)->topology);
}

static void set_accepting(void *ctx, bool on) {
    struct kw_process *process = ctx;
    process->paused = process->server.handing_over = !on;
    if (on) {
        accept_if_ready(process);
    } else {
        kw_listener_pause(process->listener);
    }
}

static void send_connections(void *ctx, struct kw_channel *control) {
    struct kw_process *process = ctx;
    kw_listener_send_pending(process->listener, control);
    kw_sentinel_send_clients(process->sentinel, control);
}

static void on_replaced(void *ctx) {
    struct kw_process *process = ctx;
    kw_listener_close(process->listener);
    kw_admin_status_set_listening(process->status, false);
}

static bool retire(void *ctx) {
    struct kw_process *process = ctx;
    if (kw_admin_status_is_busy(process->status)) return false; /* a health check must not see this process stopping */
    kw_drain_and_exit(process->server.drain, KW_DRAIN_REPLACED, "Replaced by a new process");
    return true;
}

/* ---- hot restart, in the new process (restart/takeover.h) */

static bool is_loopback(struct kw_bind_host entry) {
    char host[KW_ADDRESS_TEXT_SIZE];
    snprintf(host, sizeof(host), "%.*s", (int)entry.len, entry.host);
    return kw_address_is_loopback_host(host) || strcmp(host, "localhost") == 0;
}

/*
 * Returns true if this process would deny remote clients that the old one accepts, although the operator has not asked
 * for that. Those that are connected would keep working, so the outage would begin long after the upgrade.
 */
static bool would_lock_out_clients(const struct kw_process *process) {
    const struct kw_settings *settings = process->settings;
    const struct kw_user *default_user = process->server.users->default_user;
    if (!kw_takeover_introduces_protected_mode(process->takeover) || !settings->protected_mode) return false;
    if (kw_config_is_given(process->server.cfg, "protected-mode")) return false;
    if (!default_user->enabled || !default_user->nopass) return false;

    bool has_tls_port = settings->tls.port || settings->tls_cluster_port;
    bool accepts_anonymous_tls = has_tls_port && settings->tls.auth_clients != KW_TLS_AUTH_YES;
    if (!settings->port && !settings->cluster_port && !accepts_anonymous_tls) return false;
    bool is_reachable = settings->proxy_protocol_from[0] != '\0';
    struct kw_bind_host at;
    for (const char *cursor = settings->bind; kw_bind_next(&cursor, &at);) is_reachable |= !is_loopback(at);
    return is_reachable;
}

/* This is stricter than a normal start, which serves what it can. Here, the old process can do better. */
static const char *takeover_unready(void *ctx, unsigned old_served_slots) {
    struct kw_process *process = ctx;
    struct kw_server *server = &process->server;
    if (server->meta_sync && !(kw_meta_sync_is_loaded(server->meta_sync) && server->may_lock_known))
        return "it is waiting for the metadata service";
    if (served_slots(process) == 0) return "no shard is reachable";
    if (served_slots(process) < old_served_slots) return "it reaches fewer shards than the old process";
    if (process->module_check.round) return "it is checking the module on the primaries";
    if (server->users->state != KW_USERS_FINAL) return "the ACL users are not loaded";
    if (would_lock_out_clients(process))
        return "it has no password, so it would deny remote clients. Set 'requirepass', or set 'protected-mode' to yes "
               "or no";
    if (!kw_admin_status_is_ready(process->status)) return "it is starting";
    return kw_sentinel_is_settled(process->sentinel) ? NULL : "it is waiting for the other proxies";
}

static void receive_connection(void *ctx, struct kw_channel_message *message) {
    struct kw_process *process = ctx;
    kw_listener_receive_pending(process->listener, message);
    kw_sentinel_receive_client(process->sentinel, message);
}

static void on_takeover_accept(void *ctx) {
    struct kw_process *process = ctx;
    set_accepting(process, true);
    kw_admin_status_set_listening(process->status, true);
}

static void on_takeover_commit(void *ctx) {
    struct kw_process *process = ctx;
    process->server.taking_over = false;
    kw_daemon_write_pidfile(process->settings->daemon.pidfile);
}

/* ---- startup */

static void report_virtual_ip(const struct kw_process *process) {
    if (!process->server.meta_sync || process->stopping) return;

    const char *ip = process->settings->virtual_ip;
    kw_meta_watch_set_virtual_ip(kw_meta_sync_watch(process->server.meta_sync), kw_virtual_ip_is_local(ip) ? ip : "");
}

static void on_tick(uv_timer_t *timer) {
    struct kw_process *process = KW_CONTAINER_OF(timer, struct kw_process, tick);
    check_shards(process);
    report_virtual_ip(process);
    kw_warning_tick();
    kw_log_tick();
}

/* Returns the port that the metadata service lists for this proxy, and that keyway-cli connects to. */
static long long announced_port(const struct kw_settings *settings) {
    return settings->tls.port && (settings->tls.replication || !settings->port) ? settings->tls.port : settings->port;
}

/* Under a loopback address, the proxy would belong to no host, so `keyway-cli host drain` would leave it in service. */
static struct kw_bind_host announced_host(const struct kw_settings *settings) {
    const char *cursor = settings->bind;
    struct kw_bind_host first = {"", 0, false}, other;
    if (!kw_bind_next(&cursor, &first) || !is_loopback(first)) return first;
    while (kw_bind_next(&cursor, &other)) {
        bool is_certain = !other.optional && !kw_bind_is_wildcard(other.host, other.len);
        if (is_certain && !is_loopback(other)) return other;
    }
    return first;
}

static void fill_identity(struct kw_server *server, const struct kw_settings *settings, const char *stable_id) {
    server->info = (struct kw_server_info){
        .config_file = kw_config_path(server->cfg) ? kw_config_path(server->cfg) : "",
        .unix_socket = settings->unix_socket,
        .bind = settings->bind,
        .port = (unsigned)settings->port,
        .tls_port = (unsigned)settings->tls.port,
        .started_ms = kw_clock_ms(),
    };
    kw_random_hex(server->info.run_id, sizeof(server->info.run_id));
    memcpy(server->info.stable_id, stable_id ? stable_id : server->info.run_id, sizeof(server->info.stable_id));
    /* A random range needs no metadata service at startup, and stays the same across hot restarts. */
    uint64_t random = 0;
    for (size_t i = 0; i < 2 * sizeof(random); i++)
        random = random << 4 | (uint64_t)kw_arg_hex_digit(server->info.stable_id[i]);
    server->client_id_base = 1 + random % (KW_CLIENT_ID_LIMIT - KW_CLIENT_ID_SPAN);
    ssize_t len = readlink("/proc/self/exe", server->info.executable, sizeof(server->info.executable) - 1);
    server->info.executable[len > 0 ? len : 0] = '\0';
    struct kw_bind_host at = announced_host(settings);
    snprintf(server->address, sizeof(server->address), "%.*s:%lld", (int)at.len, at.len ? at.host : "",
             announced_port(settings));
}

static unsigned worker_count(const struct kw_settings *settings) {
    if (settings->workers > 0) return (unsigned)settings->workers;
    long online = sysconf(_SC_NPROCESSORS_ONLN);
    return online > 0 ? (unsigned)(online > 64 ? 64 : online) : 1;
}

static int start_workers(struct kw_process *process) {
    process->server.worker_count = worker_count(process->settings);
    process->server.workers = kw_calloc(process->server.worker_count, sizeof(*process->server.workers));
    for (unsigned i = 0; i < process->server.worker_count; i++) {
        int err = kw_worker_loop_start(&process->server.workers[i], &process->server, i);
        if (err) {
            fprintf(stderr, "keyway-proxy: Cannot start worker %u: %s\n", i, kw_error_text(err));
            return err;
        }
    }
    return 0;
}

/* Returns the seed nodes for discovery, or NULL. With meta-nodes, the default of cluster-nodes is ignored. */
static const char *seeds(const struct kw_process *process) {
    const struct kw_settings *settings = process->settings;
    bool given = kw_config_is_given(process->server.cfg, "cluster-nodes");
    bool none = settings->meta_nodes[0] && (!given || !settings->cluster_nodes[0]);
    return none ? NULL : settings->cluster_nodes;
}

/* Rejects the proxy's own address in cluster-nodes, which would deadlock every request. Prints the error. */
static int check_seeds(const struct kw_process *process) {
    char why[160];
    struct kw_seed *list = NULL;
    int err = 0, count = seeds(process) ? kw_seeds_parse(&list, seeds(process), why, sizeof(why)) : 0;
    for (int i = 0; i < count && !err; i++) {
        const char *directive = kw_listener_port_at(process->listener, list[i].host, list[i].port);
        if (!directive) continue;
        fprintf(stderr,
                "keyway-proxy: 'cluster-nodes' lists %s:%u, which is this proxy's own '%s'. List only Redis Cluster "
                "nodes.\n",
                list[i].host, list[i].port, directive);
        err = KW_EINVALID;
    }
    if (count > 0) kw_free(list);
    return err;
}

static int start_discovery(struct kw_process *process) {
    const struct kw_settings *settings = process->settings;
    struct kw_discovery_options options = {
        .seeds = seeds(process),
        .user = settings->cluster_username,
        .password = settings->cluster_password,
        .refresh_ms = (unsigned)settings->topology_refresh_ms,
        .connect_timeout_ms = (unsigned)settings->connect_timeout_ms,
        .command_timeout_ms = 1000,
        .follows_hints = true,
        .client_name = settings->meta_nodes[0] ? NULL : KW_DISCOVERY_UNMANAGED_PROXY,
        .own_id = process->server.info.run_id,
        .on_no_valid_seed = on_stranded,
        .on_topology = on_topology,
        .learn = learn_commands,
        .ctx = process,
    };
    int err = kw_discovery_new(&process->discovery, &process->loop, &options);
    if (err) {
        fprintf(stderr, "keyway-proxy: Cannot use 'cluster-nodes' value '%s': %s\n", settings->cluster_nodes,
                kw_error_text(err));
        return err;
    }
    kw_discovery_start(process->discovery);
    return 0;
}

static int start_meta_sync(struct kw_process *process) {
    const struct kw_settings *settings = process->settings;
    process->server.may_lock_known = !settings->meta_nodes[0];
    kw_consistency_set_default(&process->server, !settings->meta_nodes[0]);
    if (!settings->meta_nodes[0]) return 0;
    process->server.restore_gate =
        kw_restore_gate_new(&process->loop, &process->server, settings, share_topology, process);
    struct kw_meta_sync_options options = {
        .workers = worker_count(settings),
        .user = settings->client_username[0]    ? settings->client_username
                : settings->cluster_username[0] ? settings->cluster_username
                                                : "default",
        .sentinel_port = (unsigned)(settings->sentinel.port ? settings->sentinel.port : settings->sentinel.tls_port),
        .has_seeds = seeds(process) != NULL,
        .discovery = process->discovery,
        .server = &process->server,
        .hooks.families = {kw_family_switch_apply, on_families_known, process},
        .hooks.on_report = kw_admin_status_report,
        .hooks.report_ctx = process->status,
        .hooks.on_settings = on_cluster_settings,
        .hooks.settings_ctx = process,
        .hooks.on_users = kw_user_store_refresh,
        .hooks.on_question = kw_client_cmd_answer_peer,
    };
    int err = kw_meta_sync_start(&process->server.meta_sync, &process->loop, &options);
    if (err)
        fprintf(stderr, "keyway-proxy: Cannot use 'meta-nodes' value '%s': %s\n", settings->meta_nodes,
                kw_error_text(err));
    return err;
}

/* Loads the certificates. Prints the error on failure. */
static int start_tls(const struct kw_settings *settings) {
    char why[512];
    struct kw_tls_uses uses = {.accepts = settings->tls.port || settings->tls_cluster_port ||
                                          settings->sentinel.tls_port || settings->metrics.tls};
    uses.dials[KW_TLS_NODES] = settings->tls.cluster;
    uses.dials[KW_TLS_META] = settings->tls.replication;
    /* cluster-announce-proxies lists plaintext ports whenever cluster clients have one. */
    uses.dials[KW_TLS_PROXIES] =
        !settings->cluster_port && (settings->tls_cluster_port || (!settings->port && settings->tls.port));
    uses.dials[KW_TLS_SENTINELS] = !settings->sentinel.port && settings->sentinel.tls_port;
    int err = kw_tls_start(&settings->tls, &uses, why, sizeof(why));
    if (err) fprintf(stderr, "keyway-proxy: Cannot configure TLS: %s\n", why);
    return err;
}

bool kw_proxy_process_check(const struct kw_config *cfg, const struct kw_settings *settings) {
    long long metrics_port = kw_site_required_port(&settings->metrics, cfg, settings->bind);
    if (!kw_user_store_check(settings) || kw_listener_check(settings) || kw_listener_predict(settings, metrics_port) ||
        start_tls(settings))
        return false;
    kw_tls_stop();
    return true;
}

static void process_init(struct kw_process *process, struct kw_config *cfg, struct kw_settings *settings) {
    process->server.cfg = cfg;
    process->server.meta_nodes = settings->meta_nodes;
    process->server.meta_secret = settings->meta_secret;
    process->server.aclfile = settings->aclfile;
    process->settings = settings;
    process->server.scripts = kw_script_registry_new();
    process->server.moves.history = kw_slot_history_new();
    process->server.advice = kw_txn_advice_new();
    process->server.history = kw_stats_history_new(kw_clock_us());
    uv_mutex_init(&process->server.alert.lock);
    process->server.receivers = kw_receivers_new();
    atomic_init(&process->server.next_client_id, 1);
    uv_loop_init(&process->loop);
    uv_mutex_init(&process->server.mailbox.lock);
    uv_async_init(&process->loop, &process->server.mailbox.wakeup, on_wakeup);
    process->server.mailbox.wakeup.data = process;
    struct kw_drain_callbacks drain_callbacks = {stop_accepting, stop_serving, process};
    process->server.drain = kw_drain_new(&process->loop, &process->server, settings, drain_callbacks);
    fill_identity(&process->server, settings, kw_takeover_stable_id(process->takeover));
    unsigned databases;
    if (kw_namespace_parse_spread(settings->databases_spread, &databases)) kw_namespace_set_spread(databases);
    kw_family_switch_init(&process->server, settings->families);
    settings_changed(process);
    process->module_check =
        (struct kw_module_check){.refuses_missing = kw_server_limits(&process->server)->durable.replicas > 0,
                                 .refuses_older = process->takeover != NULL,
                                 .done = on_module_checked,
                                 .ctx = process};
    kw_config_bind(cfg, process);
}

static void start_restarts(struct kw_process *process) {
    struct kw_restart_hooks old = {served_slots, set_accepting, send_connections, on_replaced, retire, process};
    struct kw_takeover_hooks new = {takeover_unready, on_takeover_accept, receive_connection, on_takeover_commit,
                                    process};
    process->server.restart = kw_restart_new(&process->loop, &process->server, process->settings, &old);
    if (process->takeover) kw_takeover_start(process->takeover, &process->loop, &process->server, &new);
}

int kw_proxy_process_run(struct kw_config *cfg, struct kw_settings *settings, struct kw_takeover *takeover) {
    static struct kw_process instance; /* a failed start leaves the cleanup to process exit */
    struct kw_process *process = &instance;
    process->takeover = takeover;
    process->paused = takeover != NULL;
    process->server.taking_over = takeover != NULL;
    process_init(process, cfg, settings);
    process->server.user_store = kw_user_store_new(&process->loop, &process->server, settings, share_topology, process);
    if (!process->server.user_store) return 1;
    struct kw_listener_hooks hooks = {on_client, may_accept, process};
    if (kw_listener_open(&process->listener, &process->loop, settings, &hooks)) return 1;
    if (start_tls(settings) || check_seeds(process)) return 1;
    process->server.executions = kw_executions_new(worker_count(settings));
    if (kw_admin_status_open(&process->status, &process->loop, &process->server, settings)) return 1;
    if (!takeover) kw_daemon_write_pidfile(settings->daemon.pidfile);
    kw_client_limit_init(&process->server.client_limit, settings, worker_count(settings));
    process->signals = (struct kw_daemon_signals){.cfg = cfg, .stop = on_signal, .ctx = process};
    kw_daemon_signals_start(&process->signals, &process->loop);
    uv_timer_init(&process->loop, &process->tick);
    uv_timer_start(&process->tick, on_tick, TICK_MS, TICK_MS);
    /* Start the workers last, because they read server.meta_sync from their first tick. */
    if (start_discovery(process) || start_meta_sync(process) || start_workers(process)) return 1;
    if (process->server.meta_sync) {
        kw_pubsub_lane_assume_mode(&process->server, (enum kw_channels_spread)settings->channels_spread);
    } else {
        kw_pubsub_lane_set_mode(&process->server, (enum kw_channels_spread)settings->channels_spread);
    }
    process->proxies = kw_proxy_watch_new(&process->loop, on_proxies, process);
    watch_proxies(process);
    process->sentinel = kw_sentinel_new(&process->loop, &process->server, settings, process->status);
    start_restarts(process);
    /*
     * Leave connections in the backlog until the topology is known, so that early clients do not get CLUSTERDOWN. If no
     * node responds in time, accept them anyway.
     */
    uv_timer_init(&process->loop, &process->startup_timer);
    process->startup_timer.data = process;
    uv_timer_start(&process->startup_timer, on_startup_timeout, TOPOLOGY_TIMEOUT_MS, 0);
    kw_systemd_notify("READY=1\nSTATUS=Waiting for the cluster topology");
    const char *nodes = seeds(process);
    kw_log(KW_LOG_NOTICE, "keyway-proxy %s is listening on %s with %u worker%s%s%s%s%s", kw_version,
           process->server.address, process->server.worker_count, process->server.worker_count == 1 ? "" : "s",
           nodes ? "; cluster-nodes " : "", nodes ? nodes : "", settings->meta_nodes[0] ? "; meta-nodes " : "",
           settings->meta_nodes);
    if (settings->cluster_port)
        kw_log(KW_LOG_NOTICE, "Listening for cluster clients on port %lld.", settings->cluster_port);
    if (settings->tls.port) kw_log(KW_LOG_NOTICE, "Listening for TLS clients on port %lld.", settings->tls.port);
    if (settings->unix_socket[0]) kw_log(KW_LOG_NOTICE, "Listening on the Unix socket %s.", settings->unix_socket);
    if (settings->sentinel.port)
        kw_log(KW_LOG_NOTICE, "Listening for Sentinel clients on port %lld.", settings->sentinel.port);
    uv_run(&process->loop, UV_RUN_DEFAULT);
    uv_thread_join(&process->joiner);
    kw_virtual_ip_await_move(settings->virtual_ip);
    kw_log(KW_LOG_NOTICE, "Shutdown complete.");
    kw_daemon_remove_pidfile(settings->daemon.pidfile);
    kw_topology_unref(process->topology);
    kw_free(process->listener);
    kw_restart_free(process->server.restart);
    kw_tls_stop();
    kw_script_registry_free(process->server.scripts);
    kw_slot_history_free(process->server.moves.history);
    kw_admin_status_free(process->status);
    kw_executions_free(process->server.executions);
    kw_stats_history_free(process->server.history);
    kw_txn_advice_free(process->server.advice);
    uv_mutex_destroy(&process->server.alert.lock);
    kw_receivers_free(process->server.receivers);
    kw_settings_limits_free(atomic_load(&process->server.limits));
    for (unsigned i = 0; i < process->server.worker_count; i++) kw_worker_loop_deinit(&process->server.workers[i]);
    kw_user_store_free(process->server.user_store);
    kw_family_switch_deinit(&process->server);
    kw_free(process->server.workers);
    uv_mutex_destroy(&process->server.mailbox.lock);
    uv_loop_close(&process->loop);
    memset(process, 0, sizeof(*process)); /* lets a leak checker find anything that was not freed */
    return 0;
}
