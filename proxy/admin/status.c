/*
 * Connects the status site to snapshots. One snapshot runs at a time, followed by a cooldown, and requests that arrive
 * in between share the next one. No response has data older than its request, and HTTP load cannot overload the nodes.
 */
#include "proxy/admin/status.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/net/bind.h"
#include "base/resp/json.h"
#include "base/status/site.h"
#include "base/tls/tls.h"
#include "base/version.h"
#include "cluster/acl/user.h"
#include "cluster/acl/users.h"
#include "cluster/nodes/node_usage.h"
#include "proxy/admin/metrics.h"
#include "proxy/admin/node_slowlogs.h"
#include "proxy/admin/snapshot.h"
#include "proxy/core/stats.h"
#include "proxy/meta/sync.h"
#include "proxy/request/reply/async.h"
#include "proxy/txn/placement/advice.h"

enum { COOLDOWN_MS = 50, RESP = 3 };

struct waiter {
    struct waiter *next;
    kw_site_gathered_fn *done;
    void *arg;
};

struct kw_admin_status {
    struct kw_site *site;                     /* owned; NULL if no port is configured */
    struct kw_admin_snapshot_options next;    /* holds a reference to its topology */
    struct waiter *waiting;                   /* owned; waiting for the next snapshot */
    struct waiter *current;                   /* owned; waiting for the snapshot in progress */
    const struct kw_admin_snapshot *snapshot; /* borrowed while the waiters are notified */
    struct kw_node_slowlogs *slowlogs;        /* owned */
    struct kw_cpu_meter *cpu_meters;          /* owned; by node index */
    unsigned cpu_meter_count;
    uv_timer_t cooldown;
    enum kw_admin_status_phase phase;
    bool reporting, closed;
};

/* ---- Snapshots ---- */

static void notify_waiters(struct waiter **list, bool ok) {
    while (*list) {
        struct waiter *waiter = *list;
        *list = waiter->next;
        waiter->done(waiter->arg, ok);
        kw_free(waiter);
    }
}

static void start_next_snapshot(uv_timer_t *pause) {
    struct kw_admin_status *status = pause->data;
    if (status->phase == KW_STATUS_STARTING) return; /* the ACL users may not be loaded yet */
    if (!status->waiting || status->current || uv_is_active((uv_handle_t *)pause)) return;
    status->current = status->waiting;
    status->waiting = NULL;
    kw_admin_snapshot_take(pause->loop, &status->next);
    status->next.parts = 0;
}

/* If the topology gives an index to another node, its meter notices that and starts over. */
static void sample_cpu(struct kw_admin_status *status, const struct kw_admin_snapshot *snapshot) {
    if (status->cpu_meter_count < snapshot->node_count) {
        kw_free(status->cpu_meters);
        status->cpu_meters = kw_calloc(snapshot->node_count, sizeof(*status->cpu_meters));
        status->cpu_meter_count = snapshot->node_count;
    }
    for (unsigned i = 0; i < snapshot->node_count; i++) {
        if (snapshot->nodes[i].replied) kw_headroom_sample_cpu(&status->cpu_meters[i], &snapshot->nodes[i].info);
    }
}

static void on_snapshot(void *ctx, const struct kw_admin_snapshot *snapshot) {
    struct kw_admin_status *status = ctx;
    if (status->closed) return;
    KW_ASSERT(status->current && !status->snapshot);
    if (snapshot) sample_cpu(status, snapshot);
    status->snapshot = snapshot;
    notify_waiters(&status->current, snapshot != NULL);
    status->snapshot = NULL;
    uv_timer_start(&status->cooldown, start_next_snapshot, COOLDOWN_MS, 0);
}

static void await_snapshot(struct kw_admin_status *status, unsigned parts, kw_site_gathered_fn *done, void *arg) {
    struct waiter *waiter = kw_malloc(sizeof(*waiter));
    *waiter = (struct waiter){status->waiting, done, arg};
    status->waiting = waiter;
    status->next.parts |= parts;
    start_next_snapshot(&status->cooldown);
}

/* ---- Snapshots as RESP3 maps, which base/status/page/model.js reads ---- */

/* A wildcard address is the same on every host, so the host's name replaces it. */
static void put_address(struct kw_str *out, const char *bound) {
    const char *port = strrchr(bound, ':');
    bool is_wildcard = port && kw_bind_is_wildcard(bound, (size_t)(port - bound));
    char host[UV_MAXHOSTNAMESIZE];
    size_t host_size = sizeof(host);
    struct kw_str address = {0};
    if (is_wildcard && uv_os_gethostname(host, &host_size) == 0) {
        kw_str_printf(&address, "%s%s", host, port);
    } else {
        kw_str_append_text(&address, bound);
    }
    kw_str_resp_named_text(out, "address", address.data);
    kw_str_deinit(&address);
}

static const char *describe_consistency(const struct kw_server *server) {
    enum kw_consistency value = kw_server_limits(server)->consistency;
    if (value != KW_CONSISTENCY_DEFAULT) return kw_user_consistency_names[value];
    return server->is_per_slot_by_default ? "per-slot (not attached)" : "strict";
}

/* Returns for how long a recent request has run on its node, or 0 if it has only waited. */
static uint64_t execution_time(struct kw_executions *executions, const struct kw_slowlog_entry *entry) {
    enum { RECENT_S = 60 };
    if (!entry->execution.operation || entry->wall_s + RECENT_S <= kw_clock_wall_us() / 1000000) return 0;
    struct kw_str blocker = {0};
    uint64_t us = kw_executions_explain(executions, &entry->execution, entry->wall_s, entry->total_us, &blocker);
    kw_str_deinit(&blocker);
    return us;
}

struct slow_request {
    const struct kw_slowlog_entry *entry;
    uint64_t execution_us;
};

static int causes_first(const void *a, const void *b) {
    const struct slow_request *one = a, *other = b;
    if (one->execution_us != other->execution_us) return one->execution_us > other->execution_us ? -1 : 1;
    return one->entry->id > other->entry->id ? -1 : 1;
}

/* The requests that have waited for a slow one are newer, and would push it off the page. */
static void put_slow_requests(struct kw_str *out, const struct kw_admin_snapshot *snapshot) {
    struct kw_executions *executions = snapshot->server->executions;
    const struct kw_slowlog_list *slow = &snapshot->slow;
    struct slow_request requests[KW_SNAPSHOT_SLOW_REQUESTS];
    KW_ASSERT(slow->count <= KW_ARRAY_LEN(requests));
    for (size_t i = 0; i < slow->count; i++)
        requests[i] = (struct slow_request){&slow->entries[i], execution_time(executions, &slow->entries[i])};
    qsort(requests, slow->count, sizeof(*requests), causes_first);
    size_t shown = slow->count < KW_SNAPSHOT_ROWS ? slow->count : KW_SNAPSHOT_ROWS;
    kw_str_resp_array(out, shown);
    for (size_t i = 0; i < shown; i++) kw_slowlog_entry_print_named(out, RESP, executions, requests[i].entry);
}

/* Appends a map from the ID of each primary to the key accesses per second in its slots. */
static void put_shard_rates(struct kw_str *out, const struct kw_admin_snapshot *snapshot) {
    const struct kw_topology *topology = snapshot->topology;
    double *rates = kw_calloc(snapshot->node_count + 1, sizeof(*rates));
    size_t count = 0;
    for (unsigned slot = 0; topology && snapshot->hot.rates && slot < KW_SLOT_COUNT; slot++) {
        if (topology->owner[slot] >= 0) rates[topology->owner[slot]] += snapshot->hot.rates[slot];
    }
    for (unsigned i = 0; i < snapshot->node_count; i++) count += rates[i] > 0;
    kw_str_resp_map(out, RESP, count);
    for (unsigned i = 0; topology && i < snapshot->node_count; i++) {
        if (rates[i] > 0) kw_str_resp_named_int(out, topology->nodes[i].id, (long long)rates[i]);
    }
    kw_free(rates);
}

/* Appends the proxy's traffic, slow commands and hot keys. The metadata service's page shows them for all proxies. */
static void put_traffic(struct kw_str *out, const struct kw_admin_snapshot *snapshot) {
    const struct kw_server *server = snapshot->server;
    struct kw_str warning = {0};
    kw_str_resp_map(out, RESP, 16 + KW_TLS_EXPIRY_FIELDS);
    kw_str_resp_named_int(out, "warning_priority", kw_executions_warning(server->executions, &warning));
    kw_str_resp_named_text(out, "warning", warning.len ? warning.data : "");
    kw_str_deinit(&warning);
    kw_str_resp_named_text(out, "id", server->info.run_id);
    put_address(out, server->address);
    kw_str_resp_named_text(out, "version", kw_version);
    kw_str_resp_named_int(out, "workers", server->worker_count);
    kw_str_resp_named_text(out, "consistency", describe_consistency(server));
    kw_str_resp_named_int(out, "clients", (long long)snapshot->stats.clients);
    kw_tls_expiry_print(kw_tls_stats().expiry, out);
    kw_str_resp_text(out, "history");
    kw_stats_history_print(server->history, kw_clock_us(), out);
    kw_str_resp_text(out, "hot_keys");
    kw_hot_keys_ranking_print(&snapshot->hot, KW_HOT_KEYS, KW_SNAPSHOT_ROWS, RESP, out);
    kw_str_resp_text(out, "hot_slots");
    kw_hot_keys_ranking_print(&snapshot->hot, KW_HOT_SLOTS, KW_SNAPSHOT_ROWS, RESP, out);
    kw_str_resp_text(out, "advice");
    kw_txn_advice_print_latest(server->advice, out);
    kw_str_resp_text(out, "culprits");
    kw_executions_print_clients(server->executions, KW_SNAPSHOT_ROWS, RESP, out);
    kw_str_resp_text(out, "slow");
    put_slow_requests(out, snapshot);
    kw_str_resp_text(out, "errors");
    kw_error_log_print(&snapshot->errors, 2 * (size_t)KW_SNAPSHOT_ROWS, kw_clock_us(), out);
    kw_str_resp_text(out, "shard_rates");
    put_shard_rates(out, snapshot);
}

static void put_shard(struct kw_str *out, const struct kw_admin_snapshot *snapshot, int primary) {
    const struct kw_topology *topology = snapshot->topology;
    struct kw_str ranges = {0};
    size_t count = 0;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (topology->owner[slot] != primary) continue;
        kw_str_resp_array(&ranges, 2);
        kw_str_resp_int(&ranges, slot);
        while (slot + 1 < KW_SLOT_COUNT && topology->owner[slot + 1] == primary) slot++;
        kw_str_resp_int(&ranges, slot);
        count++;
    }
    kw_str_resp_map(out, RESP, 3);
    kw_str_resp_named_int(out, "shard", snapshot->shards[primary]);
    kw_str_resp_named_text(out, "primary", topology->nodes[primary].id);
    kw_str_resp_text(out, "slots");
    kw_str_resp_array(out, count);
    kw_str_append(out, ranges.data, ranges.len);
    kw_str_deinit(&ranges);
}

static void put_node(struct kw_str *out, const struct kw_admin_snapshot *snapshot, unsigned index) {
    KW_ASSERT(index < snapshot->node_count);
    const struct kw_topo_node *nodes = snapshot->topology->nodes, *node = &nodes[index];
    const struct kw_admin_snapshot_node *sampled = &snapshot->nodes[index];
    kw_str_resp_map(out, RESP, 9 + KW_NODE_USAGE_FIELDS);
    kw_str_resp_named_text(out, "id", node->id);
    kw_str_resp_named_text(out, "address", node->addr);
    kw_str_resp_named_text(out, "role", node->primary ? "primary" : "replica");
    kw_str_resp_named_text(out, "primary",
                           !node->primary && node->primary_index >= 0 ? nodes[node->primary_index].id : "");
    kw_str_resp_named_int(out, "slots", node->slot_count);
    kw_str_resp_named_int(out, "failed", node->failed);
    kw_str_resp_named_int(out, "reachable", node->reachable);
    kw_str_resp_named_int(out, "linked", kw_admin_snapshot_link_up(snapshot, index));
    kw_str_resp_named_int(out, "lag", kw_admin_snapshot_lag(snapshot, index));
    kw_node_usage_print(sampled->replied ? &sampled->info : NULL, &snapshot->server->status->cpu_meters[index], out);
}

/* Appends the proxy's view of the shards and nodes, with the field names of KEYWAY SHARDS and KEYWAY NODES. */
static void put_cluster(struct kw_str *out, const struct kw_admin_snapshot *snapshot) {
    const struct kw_topology *topology = snapshot->topology;
    kw_str_resp_map(out, RESP, 2);
    kw_str_resp_text(out, "shards");
    kw_str_resp_array(out, topology ? topology->primary_count : 0);
    for (unsigned i = 0; topology && i < topology->node_count; i++) {
        if (topology->nodes[i].slot_count > 0) put_shard(out, snapshot, (int)i);
    }
    kw_str_resp_text(out, "nodes");
    kw_str_resp_array(out, snapshot->node_count);
    for (unsigned i = 0; topology && i < topology->node_count; i++) put_node(out, snapshot, i);
}

/* ---- Status site ---- */

/* `command` is a full name such as "slowlog|get". */
static bool may_run(const struct kw_user *user, const char *command) {
    const struct kw_command *cmd = kw_command_by_full_name(command, strlen(command));
    KW_ASSERT(cmd);
    for (size_t i = 0; i < user->selector_count; i++) {
        if (kw_selector_allows_command(&user->selectors[i], cmd, NULL)) return true;
    }
    return false;
}

/* The metrics reveal as much as INFO. The page also shows other users' keys and arguments, as the slow log does. */
static enum kw_site_auth authorize(void *ctx, enum kw_site_content content, const struct kw_arg *name,
                                   const struct kw_arg *password) {
    struct kw_server *server = ((struct kw_admin_status *)ctx)->next.server;
    const struct kw_user *user = name->len ? kw_users_find(server->users, name) : server->users->default_user;
    bool authenticated = kw_user_check_password(user, password, kw_server_password_also(server, user));
    bool allowed = authenticated && may_run(user, "info") && (content != KW_SITE_PAGE || may_run(user, "slowlog|get"));
    return allowed ? KW_SITE_ALLOWED : authenticated ? KW_SITE_FORBIDDEN : KW_SITE_UNAUTHENTICATED;
}

/* A shard outage affects all proxies alike. Marking them all unready would take down the healthy shards too. */
static const char *why_unready(const struct kw_admin_status *status) {
    if (status->phase != KW_STATUS_SERVING) return status->phase == KW_STATUS_STARTING ? "starting" : "stopping";
    if (atomic_load(&status->next.server->drain_phase) != KW_DRAIN_OFF) return "draining";
    const struct kw_users *users = status->next.server->users;
    if (users->state != KW_USERS_FINAL && !users->default_user->enabled) return "ACL users are not loaded yet";
    return kw_topology_served_slots(status->next.topology) == 0 ? "no shard is reachable" : NULL;
}

static const char *unready_reason(void *ctx) {
    return why_unready(ctx);
}

bool kw_admin_status_is_ready(const struct kw_admin_status *status) {
    return !why_unready(status);
}

static void gather(void *ctx, enum kw_site_content content, kw_site_gathered_fn *done, void *arg) {
    await_snapshot(ctx, KW_SNAPSHOT_NODES | (content == KW_SITE_PAGE ? KW_SNAPSHOT_KEYS | KW_SNAPSHOT_SERVICE : 0),
                   done, arg);
}

static void write_metrics(void *ctx, struct kw_exposition *e) {
    kw_admin_metrics_write(e, ((struct kw_admin_status *)ctx)->snapshot);
}

static void write_status(void *ctx, struct kw_str *json) {
    const struct kw_admin_snapshot *snapshot = ((struct kw_admin_status *)ctx)->snapshot;
    struct kw_str cluster = {0}, traffic = {0};
    put_cluster(&cluster, snapshot);
    put_traffic(&traffic, snapshot);
    kw_str_append_text(json, "\"cluster\":");
    kw_resp_json_append(json, cluster.data, cluster.len);
    if (snapshot->server->meta_sync) {
        kw_str_append_text(json, ",\"service\":");
        kw_resp_json_append(json, snapshot->service.data, snapshot->service.len);
    }
    kw_str_append_text(json, ",\"reports\":[");
    kw_resp_json_append(json, traffic.data, traffic.len);
    kw_str_append_text(json, "]");
    kw_str_deinit(&cluster);
    kw_str_deinit(&traffic);
}

/* ---- Reports ---- */

/* A lost report is not retried, because the metadata service requests another. */
static void on_reported(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    ((struct kw_admin_status *)ctx)->reporting = false;
}

static void send_report(void *arg, bool ok) {
    struct kw_admin_status *status = arg;
    struct kw_server *server = status->next.server;
    struct kw_str report = {0};
    if (!ok) return;
    put_traffic(&report, status->snapshot);
    struct kw_meta_client_request request = {.resp = 2, .fn = on_reported, .ctx = status};
    kw_resp_command(&request.command, "KEYWAY PROXY REPORT %s %.*s", server->info.run_id, KW_ARG(report));
    status->reporting = kw_meta_client_send(kw_meta_sync_client(server->meta_sync), &request) == 0;
    kw_str_deinit(&report);
}

void kw_admin_status_report(void *ctx) {
    struct kw_admin_status *status = ctx;
    if (status->reporting || status->closed) return;
    status->reporting = true;
    await_snapshot(status, KW_SNAPSHOT_KEYS, send_report, status);
}

/* ---- KEYWAY METRICS ---- */

static void reply_with_metrics(void *arg, bool ok) {
    struct kw_async_job *job = arg;
    if (ok)
        kw_exposition_reply(&job->out, job->resp, write_metrics, job->home->server->status);
    else
        kw_str_resp_error(&job->out, "ERR The proxy is starting or stopping, so it has no metrics.");
    kw_async_job_return(job);
}

static void run_metrics_job(struct kw_worker *worker KW_UNUSED, void *job) {
    struct kw_admin_status *status = ((struct kw_async_job *)job)->home->server->status;
    if (status->closed || status->phase == KW_STATUS_STARTING)
        reply_with_metrics(job, false);
    else
        await_snapshot(status, KW_SNAPSHOT_NODES, reply_with_metrics, job);
}

/* ---- Lifecycle ---- */

int kw_admin_status_open(struct kw_admin_status **out, uv_loop_t *loop, struct kw_server *server,
                         const struct kw_settings *settings) {
    static const struct kw_site_source source = {"keyway-proxy", authorize,     unready_reason,
                                                 gather,         write_metrics, write_status};
    struct kw_admin_status *status = kw_calloc(1, sizeof(*status));
    struct kw_site_options options = {
        .settings = &settings->metrics,
        .cfg = server->cfg,
        .bind = settings->bind,
        .tls_only = settings->port == 0,
        .proxy_protocol = &settings->metrics_proxy_protocol,
        .proxy_protocol_from = &settings->proxy_protocol_from,
        .source = &source,
        .ctx = status,
    };
    char reason[320];
    int err = kw_site_open(&status->site, loop, &options, reason, sizeof(reason));
    if (err) {
        fprintf(stderr, "keyway-proxy: %s\n", reason);
        kw_free(status);
        return err;
    }
    server->info.metrics_port = status->site ? (unsigned)settings->metrics.port : 0;
    status->next = (struct kw_admin_snapshot_options){.server = server, .done = on_snapshot, .ctx = status};
    uv_timer_init(loop, &status->cooldown);
    status->cooldown.data = status;
    server->jobs.metrics = run_metrics_job;
    *out = server->status = status;
    status->slowlogs = kw_node_slowlogs_new(loop, &status->next);
    return 0;
}

void kw_admin_status_set_phase(struct kw_admin_status *status, enum kw_admin_status_phase phase) {
    status->phase = phase;
    start_next_snapshot(&status->cooldown);
}

void kw_admin_status_set_listening(struct kw_admin_status *status, bool on) {
    kw_site_set_listening(status->site, on);
}

bool kw_admin_status_is_busy(const struct kw_admin_status *status) {
    return kw_site_is_busy(status->site);
}

void kw_admin_status_set_topology(struct kw_admin_status *status, struct kw_discovery *discovery,
                                  struct kw_topology *topology) {
    kw_topology_unref(status->next.topology);
    status->next.topology = kw_topology_ref(topology);
    status->next.discovery = discovery;
}

void kw_admin_status_close(struct kw_admin_status *status) {
    KW_ASSERT(!status->closed);
    status->closed = true;
    notify_waiters(&status->current, false);
    notify_waiters(&status->waiting, false);
    kw_node_slowlogs_close(status->slowlogs);
    kw_site_close(status->site);
    uv_close((uv_handle_t *)&status->cooldown, NULL);
}

void kw_admin_status_free(struct kw_admin_status *status) {
    KW_ASSERT(status->closed);
    kw_free(status->cpu_meters);
    kw_node_slowlogs_free(status->slowlogs);
    kw_topology_unref(status->next.topology);
    kw_free(status);
}
