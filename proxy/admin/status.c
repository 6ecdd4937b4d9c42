/*
 * See status.h. One snapshot is taken at a time, with a pause behind it. All who ask meanwhile share the next one. So
 * nobody gets figures from before the request, and no number of visitors can keep workers and nodes busy.
 */
#include "proxy/admin/status.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/json.h"
#include "base/status/site.h"
#include "cluster/acl/users.h"
#include "proxy/admin/report.h"
#include "proxy/admin/snapshot.h"
#include "proxy/meta/follow.h"

enum { PAUSE_MS = 50 };

struct waiter {
    struct waiter *next;
    kw_site_gathered *done;
    void *arg;
};

struct kw_status {
    struct kw_site *site;               /* own; NULL: there is no port */
    struct kw_snapshot_order next;      /* its topology is an own reference */
    struct waiter *waiting;             /* own; for the next snapshot */
    struct waiter *served;              /* own; for the one that is being taken */
    const struct kw_snapshot *snapshot; /* borrowed while these are called */
    uv_timer_t pause;
    enum kw_status_phase phase;
    bool reporting, closed;
};

/* ---- snapshots ---- */

static void call_all(struct waiter **list, bool good) {
    while (*list) {
        struct waiter *waiter = *list;
        *list = waiter->next;
        waiter->done(waiter->arg, good);
        kw_free(waiter);
    }
}

static void take_next(uv_timer_t *pause) {
    struct kw_status *status = pause->data;
    if (status->phase == KW_STATUS_STARTING) return; /* visitors wait as clients do: the users may not be known yet */
    if (!status->waiting || status->served || uv_is_active((uv_handle_t *)pause)) return;
    status->served = status->waiting;
    status->waiting = NULL;
    kw_snapshot_take(pause->loop, &status->next);
    status->next.parts = 0;
}

static void on_snapshot(void *ctx, const struct kw_snapshot *snapshot) {
    struct kw_status *status = ctx;
    if (status->closed) return;
    status->snapshot = snapshot;
    call_all(&status->served, snapshot != NULL);
    status->snapshot = NULL;
    uv_timer_start(&status->pause, take_next, PAUSE_MS, 0);
}

static void wait_for(struct kw_status *status, unsigned parts, kw_site_gathered *done, void *arg) {
    struct waiter *waiter = kw_malloc(sizeof(*waiter));
    *waiter = (struct waiter){status->waiting, done, arg};
    status->waiting = waiter;
    status->next.parts |= parts;
    take_next(&status->pause);
}

/* ---- the site ---- */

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
static enum kw_site_verdict admit(void *ctx, enum kw_site_content content, const struct kw_arg *name,
                                  const struct kw_arg *password) {
    struct kw_server *server = ((struct kw_status *)ctx)->next.server;
    struct kw_users *users = kw_server_users(server);
    const struct kw_user *user = name->len ? kw_users_find(users, name) : users->default_user;
    bool known = kw_user_accepts(user, password, kw_server_limits(server)->password_also);
    bool allowed = known && may_run(user, "info") && (content != KW_SITE_PAGE || may_run(user, "slowlog|get"));
    kw_users_unref(users);
    return allowed ? KW_SITE_ADMITTED : known ? KW_SITE_NOT_PERMITTED : KW_SITE_UNKNOWN;
}

/* Whether every client is answered LOADING, until the metadata service has said who may do what. */
static bool waits_for_users(struct kw_server *server) {
    struct kw_users *users = kw_server_users(server);
    bool waits = users->state != KW_USERS_FINAL && !users->default_user->enabled;
    kw_users_unref(users);
    return waits;
}

/* A shard that is down is down for all proxies. Taking them all out of service would fail the other shards, too. */
static const char *unready(void *ctx) {
    const struct kw_status *status = ctx;
    if (status->phase != KW_STATUS_SERVING) return status->phase == KW_STATUS_STARTING ? "starting" : "stopping";
    if (waits_for_users(status->next.server)) return "ACL users are not loaded yet";
    return kw_topology_served_slots(status->next.topology) > 0 ? NULL : "no shard is reachable";
}

static void gather(void *ctx, enum kw_site_content content, kw_site_gathered *done, void *arg) {
    wait_for(ctx, KW_SNAPSHOT_NODES | (content == KW_SITE_PAGE ? KW_SNAPSHOT_KEYS | KW_SNAPSHOT_SERVICE : 0), done,
             arg);
}

static void write_metrics(void *ctx, struct kw_exposition *e) {
    kw_metrics_write(e, ((struct kw_status *)ctx)->snapshot);
}

static void write_status(void *ctx, json_t *json) {
    const struct kw_snapshot *snapshot = ((struct kw_status *)ctx)->snapshot;
    struct kw_str cluster = {0}, traffic = {0};
    kw_status_put_cluster(&cluster, snapshot);
    kw_status_put_traffic(&traffic, snapshot);
    json_object_set_new(json, "cluster", kw_json_from_resp(cluster.data, cluster.len));
    if (snapshot->server->follow)
        json_object_set_new(json, "service", kw_json_from_resp(snapshot->service.data, snapshot->service.len));
    json_object_set_new(json, "reports", json_pack("[o]", kw_json_from_resp(traffic.data, traffic.len)));
    kw_str_deinit(&cluster);
    kw_str_deinit(&traffic);
}

/* ---- reports ---- */

/* A report that is lost is not repeated: the service asks again. */
static void on_reported(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    ((struct kw_status *)ctx)->reporting = false;
}

static void send_report(void *arg, bool good) {
    struct kw_status *status = arg;
    struct kw_server *server = status->next.server;
    struct kw_str report = {0};
    if (!good) return;
    kw_status_put_traffic(&report, status->snapshot);
    struct kw_meta_client_ask ask = {.resp = 2, .fn = on_reported, .ctx = status};
    kw_resp_command(&ask.command, "KEYWAY PROXY REPORT %s %.*s", server->facts.run_id, KW_ARG(report));
    status->reporting = kw_meta_client_ask(kw_follow_client(server->follow), &ask) == 0;
    kw_str_deinit(&report);
}

void kw_status_report(void *ctx) {
    struct kw_status *status = ctx;
    if (status->reporting || status->closed) return;
    status->reporting = true;
    wait_for(status, KW_SNAPSHOT_KEYS, send_report, status);
}

/* ---- start and end ---- */

int kw_status_open(struct kw_status **out, uv_loop_t *loop, struct kw_server *server,
                   const struct kw_settings *settings) {
    static const struct kw_site_source source = {"keyway-proxy", admit, unready, gather, write_metrics, write_status};
    struct kw_status *status = kw_calloc(1, sizeof(*status));
    struct kw_site_options options = {
        .settings = &settings->metrics,
        .cfg = server->cfg,
        .bind = settings->bind,
        .tls_only = settings->port == 0,
        .source = &source,
        .ctx = status,
    };
    char why[320];
    int err = kw_site_open(&status->site, loop, &options, why, sizeof(why));
    if (err) {
        fprintf(stderr, "keyway-proxy: %s\n", why);
        kw_free(status);
        return err;
    }
    server->facts.metrics_port = status->site ? (unsigned)settings->metrics.port : 0;
    status->next = (struct kw_snapshot_order){.server = server, .done = on_snapshot, .ctx = status};
    uv_timer_init(loop, &status->pause);
    status->pause.data = status;
    *out = status;
    return 0;
}

void kw_status_set_phase(struct kw_status *status, enum kw_status_phase phase) {
    status->phase = phase;
    take_next(&status->pause);
}

void kw_status_set_topology(struct kw_status *status, struct kw_discovery *discovery, struct kw_topology *topology) {
    kw_topology_unref(status->next.topology);
    status->next.topology = kw_topology_ref(topology);
    status->next.discovery = discovery;
}

void kw_status_close(struct kw_status *status) {
    status->closed = true;
    call_all(&status->served, false);
    call_all(&status->waiting, false);
    kw_site_close(status->site);
    uv_close((uv_handle_t *)&status->pause, NULL);
}

void kw_status_free(struct kw_status *status) {
    kw_topology_unref(status->next.topology);
    kw_free(status);
}
