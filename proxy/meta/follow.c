/*
 * Handles the metadata service's pushes: slot maps, fences, migrations, settings, users and key families. The
 * connection status is copied under a lock, because workers read it for INFO.
 */
#include "proxy/meta/follow.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/bind.h"
#include "base/resp/reader.h"
#include "base/warning.h"
#include "cluster/failover/witness.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/topology/discovery.h"
#include "cluster/topology/lock_module.h"
#include "cluster/topology/topology.h"
#include "proxy/core/server.h"
#include "proxy/meta/families.h"
#include "proxy/meta/flush.h"
#include "proxy/meta/live.h"
#include "proxy/request/durable.h"
#include "raft/client/meta_link.h"
#include "raft/state/emulation/emulation.h"

enum {
    LEADERLESS_MS = 2000, /* an election takes less time */
    CONFIRMED_MS = 1,     /* replicas usually acknowledge sooner */
    PUBLISHED_MS = 100,   /* upper bound for a new topology to reach the workers */
    UNDECIDED_MS = 10000, /* the leader decides on cross-slot writes sooner, unless it is an older version */
};

static const char service[] = "metadata service";

struct kw_follow {
    struct kw_meta_client *client;       /* owned */
    struct kw_discovery *discovery;      /* borrowed */
    struct kw_server *server;            /* borrowed */
    char *id;                            /* owned; ID of this process */
    uint64_t fence;                      /* version of the failover whose old primary is fenced, or 0 */
    bool published;                      /* the published topology includes the fence */
    unsigned barriers;                   /* in flight; the fence is in effect after the last one */
    uv_timer_t fence_timer;              /* polls until writes to the fenced node have drained */
    uv_timer_t migration_timer;          /* keeps a finished migration visible until workers have the new map */
    struct kw_map *map;                  /* owned reference; NULL until the first map */
    bool hinted;                         /* discovery uses the map as its hint */
    bool down;                           /* the loss of the service has been logged */
    struct kw_live *live;                /* owned */
    struct kw_flush *flush;              /* owned */
    bool reading_settings;               /* a read of the cluster-wide settings is in flight */
    bool reread_settings;                /* they changed during that read */
    bool settings_loaded;                /* they were applied at least once */
    bool was_connected;                  /* this is not the first connection */
    unsigned durable_sent;               /* the level of "durable" being registered, or 0 */
    bool durable_stale;                  /* its record may have been deleted or lost */
    struct kw_families_follow *families; /* owned */
    enum { CROSS_SLOT_UNDECIDED, CROSS_SLOT_DISABLED, CROSS_SLOT_ENABLED } cross_slot; /* the record, as last read */
    bool reading_cross_slot;                                                           /* a read of it is in flight */
    bool cross_slot_stale;                                                             /* it must be read again */
    uint64_t undecided_ms; /* when the wait for a decision started, or 0 */
    void (*on_users)(struct kw_user_store *store);
    uv_mutex_t lock;
    struct kw_meta_client_status status; /* guarded by `lock` */
    void (*on_report)(void *ctx);
    void *report_ctx;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* ---- an empty service ---- */

/*
 * An empty service is acceptable only with evidence that the cluster is not attached. A running proxy remembers that it
 * received a slot map. A new proxy relies on the Redis nodes, whose own failover is disabled while they are attached.
 * Once the guard is on, it stays on.
 */
void kw_follow_topology(const struct kw_topology *topology) {
    bool reachable = false;
    for (unsigned i = 0; i < topology->node_count; i++) reachable |= topology->nodes[i].reachable;
    if (!reachable || kw_meta_guard_get() == KW_META_GUARD_ON) return;
    kw_meta_guard_set(topology->failover_disabled ? KW_META_GUARD_ON : KW_META_GUARD_OFF);
}

bool kw_follow_rejects_service(const struct kw_follow *follow) {
    return follow->status.empty;
}

bool kw_follow_is_loaded(const struct kw_follow *follow) {
    return follow->settings_loaded && kw_families_are_loaded(follow->families);
}

static void log_empty_service(const char *node) {
    kw_log(KW_LOG_WARNING,
           "Ignoring the metadata service, because node %s is empty. Locks and failover are unavailable. If the "
           "metadata was lost, run `keyway-cli meta restore`. For a new deployment, run `keyway-cli attach`.",
           node);
}

/* ---- cross-slot writes ---- */

/* Derives `may_lock` and `may_lock_known` from the record, the map and the state of the connection. */
static void publish_cross_slot(struct kw_follow *follow) {
    bool no_cluster = follow->map && (follow->map->node_count == 0 || follow->map->standalone);
    bool waiting = follow->cross_slot == CROSS_SLOT_UNDECIDED && !no_cluster && !follow->down;
    if (!waiting) follow->undecided_ms = 0;
    if (waiting && !follow->undecided_ms) follow->undecided_ms = kw_clock_ms();
    bool known = !waiting || kw_clock_ms() - follow->undecided_ms >= UNDECIDED_MS;
    /* In this order, a worker never sees a known state that is wrong. */
    if (!known) follow->server->may_lock_known = false;
    follow->server->may_lock = follow->cross_slot == CROSS_SLOT_ENABLED && !no_cluster;
    follow->server->may_lock_known = known;
}

static void read_cross_slot(struct kw_follow *follow);

static void on_cross_slot(void *ctx, int err, const char *reply, size_t len) {
    static const char enabled[] = "\n" KW_CROSS_SLOT_ENABLED "\r";
    struct kw_follow *follow = ctx;
    follow->reading_cross_slot = false;
    if (follow->closed) return;
    if (err || reply[0] != '$') {
        follow->cross_slot_stale = true; /* retried with the next heartbeat */
        return;
    }
    follow->cross_slot = reply[1] == '-'                                ? CROSS_SLOT_UNDECIDED
                         : memmem(reply, len, enabled, strlen(enabled)) ? CROSS_SLOT_ENABLED
                                                                        : CROSS_SLOT_DISABLED;
    publish_cross_slot(follow);
    if (follow->cross_slot_stale) read_cross_slot(follow);
}

static void read_cross_slot(struct kw_follow *follow) {
    follow->cross_slot_stale = true;
    if (follow->reading_cross_slot || follow->closed) return;
    if (kw_meta_client_command(follow->client, on_cross_slot, follow, "KEYWAY GET families %s", KW_CROSS_SLOT_KEY))
        return;
    follow->reading_cross_slot = true;
    follow->cross_slot_stale = false;
}

/* ---- slot map ---- */

static void update_hint(struct kw_follow *follow) {
    struct kw_topo_view *view = follow->map ? kw_map_view(follow->map) : NULL;
    if (!view && !follow->hinted) return;
    follow->hinted = view != NULL;
    kw_discovery_hint(follow->discovery, view);
}

static void on_map(void *ctx, struct kw_map *map) {
    struct kw_follow *follow = ctx;
    bool changed = !follow->map || follow->map->version != map->version;
    kw_log(changed ? KW_LOG_NOTICE : KW_LOG_VERBOSE,
           "Received slot map version %llu from the metadata service: %u node%s%s.", (unsigned long long)map->version,
           map->node_count, map->node_count == 1 ? "" : "s", map->node_count == 0 ? " (no cluster is attached)" : "");
    if (map->version > 0) kw_meta_guard_set(KW_META_GUARD_ON);
    kw_map_unref(follow->map);
    follow->map = kw_map_ref(map);
    follow->server->detached = map->node_count == 0 && map->version > 0;
    publish_cross_slot(follow);
    update_hint(follow);
}

/* ---- fences ---- */

static void on_fence_timer(uv_timer_t *timer);

static void on_fence_acked(void *ctx KW_UNUSED, int err, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    /* Without the acknowledgment, the leader continues after a few seconds. */
    if (err) kw_log(KW_LOG_VERBOSE, "Cannot acknowledge a fence to the metadata leader: %s.", kw_error_text(err));
}

/* Acknowledges the fence once all workers have applied it and drained their writes. */
static void on_fence_applied(void *ctx, bool drained) {
    struct kw_follow *follow = ctx;
    if (--follow->barriers > 0 || !follow->published || follow->closed || !follow->fence) return;
    if (!drained) {
        uv_timer_start(&follow->fence_timer, on_fence_timer, CONFIRMED_MS, 0);
        return;
    }
    kw_meta_client_command(follow->client, on_fence_acked, NULL, "KEYWAY PROXY FENCED %s %llu", follow->id,
                           (unsigned long long)follow->fence);
}

static void on_fence_published(void *ctx) {
    struct kw_follow *follow = ctx;
    if (follow->closed) return;
    follow->published = true;
    follow->barriers++;
    kw_server_barrier(follow->server, kw_durable_is_settled, on_fence_applied, follow);
}

static void on_fence_timer(uv_timer_t *timer) {
    on_fence_published(timer->data);
}

/* An empty node ID lifts the fence. A planned fence holds back only the writes that replicas must confirm. */
static void on_fence(struct kw_follow *follow, const struct kw_meta_push *push) {
    char id[KW_TOPO_ID_LEN + 1] = "";
    uint64_t version = push->number;
    bool planned = push->kind == KW_META_PUSH_LEAVING;
    if (push->bytes.len < sizeof(id)) memcpy(id, push->bytes.data, push->bytes.len);
    if (!version && !follow->fence) return;
    follow->fence = version;
    follow->published = false;
    uv_timer_stop(&follow->fence_timer);
    kw_discovery_fence(follow->discovery, id, planned, version ? on_fence_published : NULL, follow);
}

/* ---- slot migrations ---- */

static void on_migration_timer(uv_timer_t *timer) {
    atomic_store_explicit(&((struct kw_follow *)timer->data)->server->migration_id, 0, memory_order_relaxed);
}

static void on_migration(struct kw_follow *follow, uint32_t migration_id) {
    uv_timer_stop(&follow->migration_timer);
    if (migration_id)
        atomic_store_explicit(&follow->server->migration_id, migration_id, memory_order_relaxed);
    else
        uv_timer_start(&follow->migration_timer, on_migration_timer, PUBLISHED_MS, 0);
}

/* ---- durability ---- */

/* Returns the fewest replicas that confirm any durable write of this proxy, or 0 if no write is durable. */
static unsigned weakest_durable(const struct kw_follow *follow) {
    const struct kw_families *families = kw_namespace_families();
    unsigned weakest = kw_server_limits(follow->server)->durable;
    if (weakest) return weakest; /* a family can only raise it */
    for (size_t i = 0; i < kw_families_count(families); i++) {
        unsigned level = (unsigned)kw_families_rules(families, i)->durable;
        if (level && (!weakest || level < weakest)) weakest = level;
    }
    return weakest;
}

static void on_durable_recorded(void *ctx, int err, const char *reply, size_t len) {
    struct kw_follow *follow = ctx;
    unsigned level = follow->durable_sent;
    follow->durable_sent = 0;
    if (err || (reply[0] == '-' && !kw_resp_is_error(reply, len, "CONFLICT"))) {
        follow->durable_stale = true; /* retried with the next heartbeat */
    } else {
        follow->server->durable_recorded = level;
    }
}

void kw_follow_record_durable(struct kw_follow *follow) {
    unsigned level = weakest_durable(follow);
    if (!level || follow->durable_sent || follow->closed) return;
    if (level == follow->server->durable_recorded && !follow->durable_stale) return;
    char key[KW_DURABLE_KEY_SIZE];
    snprintf(key, sizeof(key), KW_DURABLE_KEY_FORMAT, level);
    if (kw_meta_client_command(follow->client, on_durable_recorded, follow,
                               "KEYWAY PUT families %s promised EXPECT ABSENT", key))
        return;
    follow->durable_sent = level;
    follow->durable_stale = false;
}

/* ---- families ---- */

struct kw_families_follow *kw_follow_families(struct kw_follow *follow) {
    return follow->families;
}

/* ---- cluster-wide settings ---- */

static void read_settings(struct kw_follow *follow);

/* A failed registration is retried when the settings are reread, after any change or reconnect. */
static void on_prefix_registered(void *ctx KW_UNUSED, int err, const char *reply, size_t len) {
    if (!err && (reply[0] != '-' || kw_resp_is_error(reply, len, "CONFLICT"))) return;
    kw_log(KW_LOG_WARNING, "Cannot register this proxy's '%s' setting with the metadata service yet: %.*s",
           KW_EMULATION_PREFIX_SETTING, err ? INT_MAX : (int)len - 2, err ? kw_error_text(err) : reply);
}

/* The first proxy that has a lock prefix makes it a cluster-wide setting. */
static void register_prefix(struct kw_follow *follow) {
    char *value = kw_live_local_value(follow->live, KW_EMULATION_PREFIX_SETTING);
    if (!value) return;
    kw_meta_client_command(follow->client, on_prefix_registered, NULL, "KEYWAY PUT config %s %s EXPECT ABSENT",
                           KW_EMULATION_PREFIX_SETTING, value);
    kw_free(value);
}

static void on_settings(void *ctx, int err, const char *reply, size_t len) {
    struct kw_follow *follow = ctx;
    struct kw_str report = {0};
    follow->reading_settings = false;
    if (follow->closed) return;
    if (!err) err = kw_live_apply(follow->live, reply, len, &report);
    if (err) {
        /* They are requested again after the next connect or the next change. */
        kw_log(KW_LOG_WARNING,
               "Cannot read the cluster-wide settings from the metadata service: %s. This proxy keeps its current "
               "settings.",
               kw_error_text(err));
    } else {
        follow->settings_loaded = true;
        kw_meta_client_report(follow->client, report.data);
        register_prefix(follow);
    }
    kw_str_deinit(&report);
    if (follow->reread_settings) read_settings(follow);
}

static void read_settings(struct kw_follow *follow) {
    follow->reread_settings = follow->reading_settings;
    if (follow->reading_settings) return;
    follow->reading_settings =
        kw_meta_client_command(follow->client, on_settings, follow, "KEYWAY SCAN config 0 COUNT 1000") == 0;
}

/* ---- connection ---- */

/* Warns if there is no leader for longer than an election takes, which means that the service has lost its quorum. */
static void watch_leader(const struct kw_meta_client_status *status) {
    if (!status->up) return; /* on_link() has logged it */
    if (status->leader_id == 0) {
        kw_warning_ongoing(service, LEADERLESS_MS,
                           "No leader is elected. Failover, locks and cluster-wide changes are unavailable, but other "
                           "commands still work. Make sure that a majority of the metadata nodes are running and can "
                           "reach each other. Run `keyway-cli status` for details.");
        return;
    }
    uint64_t lasted_ms = kw_warning_clear(service);
    if (lasted_ms) {
        kw_log(KW_LOG_NOTICE, "%s: Leader %s is available after %.1fs without a leader.", service, status->leader,
               (double)lasted_ms / 1000);
    }
}

static void on_status(void *ctx, const struct kw_meta_client_status *status) {
    struct kw_follow *follow = ctx;
    bool found_empty = status->empty && !follow->status.empty;
    watch_leader(status);
    if (found_empty) log_empty_service(status->node);
    /* A node without a leader does not receive fences either. */
    kw_discovery_require_majority(follow->discovery, !status->up || status->overdue || status->leader_id == 0);
    uv_mutex_lock(&follow->lock);
    follow->status = *status;
    uv_mutex_unlock(&follow->lock);
    if (found_empty) follow->on_users(follow->server->user_store); /* before kw_families_unreachable() admits clients */
    if (status->up) kw_follow_record_durable(follow);
    if (status->up && follow->cross_slot_stale) read_cross_slot(follow);
    publish_cross_slot(follow);
}

static void on_link(void *ctx, bool up, const struct kw_meta_client_status *status) {
    struct kw_follow *follow = ctx;
    follow->durable_stale = follow->cross_slot_stale = true;
    on_status(ctx, status);
    if (up) {
        /* The client switches nodes during an election, which does not warrant a notice. */
        kw_log(follow->down || !follow->was_connected ? KW_LOG_NOTICE : KW_LOG_VERBOSE, "%s to metadata node %s.",
               follow->down ? "Reconnected" : "Connected", status->node);
        follow->was_connected = true;
        follow->on_users(follow->server->user_store);
        kw_families_refresh(follow->families);
        follow->down = false;
        publish_cross_slot(follow);
        if (!follow->hinted) update_hint(follow);
        return;
    }
    follow->down = true;
    publish_cross_slot(follow);
    if (!status->empty) {
        kw_log(KW_LOG_WARNING,
               "Cannot connect to any metadata node (%s: %s). Using the topology that the Redis nodes report. %s",
               status->node, status->why,
               status->auth_failed ? "Correct 'meta-secret'." : "Start the metadata nodes, or correct 'meta-nodes'.");
    }
    kw_families_unreachable(follow->families);
    /* Keep any fence, because the leader may be relying on it. */
    if (follow->hinted) kw_discovery_hint(follow->discovery, NULL);
    follow->hinted = false;
}

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct kw_follow *follow = ctx;
    switch (push->kind) {
    case KW_META_PUSH_FENCE:
    case KW_META_PUSH_LEAVING: on_fence(follow, push); break;
    case KW_META_PUSH_CONFIG: read_settings(follow); break;
    case KW_META_PUSH_REPORT: follow->on_report(follow->report_ctx); break;
    case KW_META_PUSH_FLUSH: kw_flush_apply(follow->flush, push->number); break;
    case KW_META_PUSH_MIGRATION: on_migration(follow, (uint32_t)push->number); break;
    case KW_META_PUSH_USERS: follow->on_users(follow->server->user_store); break;
    case KW_META_PUSH_FAMILIES:
        follow->durable_stale = true;
        kw_families_refresh(follow->families);
        read_cross_slot(follow);
        break;
    default: break;
    }
}

bool kw_follow_has_leader(const struct kw_follow *follow) {
    return follow->status.up && follow->status.leader_id != 0;
}

struct kw_meta_client *kw_follow_client(const struct kw_follow *follow) {
    return follow->client;
}

void kw_follow_print(struct kw_follow *follow, struct kw_str *out) {
    kw_str_printf(out, "meta_configured:%d\r\n", follow != NULL);
    if (!follow) return;
    uv_mutex_lock(&follow->lock);
    struct kw_meta_client_status status = follow->status;
    uv_mutex_unlock(&follow->lock);
    long long idle_ms = status.last_seen_ms ? (long long)(kw_clock_ms() - status.last_seen_ms) : -1;
    kw_str_printf(
        out,
        "meta_link:%s\r\nmeta_node:%s\r\nmeta_leader:%s\r\nmeta_map_version:%llu\r\nmeta_last_seen_ms:%lld\r\n"
        "meta_reconnects:%llu\r\nmeta_last_error:%s\r\n",
        status.up ? "up" : "down", status.node, status.leader, (unsigned long long)status.map_version, idle_ms,
        (unsigned long long)status.reconnects, status.up ? "" : status.why);
    bool known = follow->server->may_lock_known;
    kw_str_printf(out, "meta_cross_slot_writes:%s\r\n",
                  follow->server->may_lock ? KW_CROSS_SLOT_ENABLED
                  : known                  ? KW_CROSS_SLOT_DISABLED
                                           : "unknown");
}

/* ---- lifecycle ---- */

int kw_follow_start(struct kw_follow **out, uv_loop_t *loop, const struct kw_follow_options *opts) {
    const char *colon = strrchr(opts->address, ':');
    bool is_wildcard = colon && kw_bind_is_wildcard(opts->address, (size_t)(colon - opts->address));
    struct kw_meta_client_identity identity = {
        .id = opts->id,
        .address = is_wildcard ? colon : opts->address,
        .version = KW_VERSION,
        .workers = opts->workers,
    };
    struct kw_follow *follow = kw_calloc(1, sizeof(*follow));
    follow->discovery = opts->discovery;
    follow->server = opts->server;
    follow->on_report = opts->on_report;
    follow->report_ctx = opts->report_ctx;
    follow->on_users = opts->on_users;
    follow->id = kw_strdup(opts->id);
    follow->live = kw_live_new(opts->cfg);
    struct kw_meta_client_options options = {
        .nodes = opts->nodes,
        .secret = opts->secret,
        .identity = &identity,
        .on_map = on_map,
        .on_link = on_link,
        .on_status = on_status,
        .on_push = on_push,
        .ctx = follow,
    };
    kw_meta_guard_set(opts->has_seeds ? KW_META_GUARD_UNDECIDED : KW_META_GUARD_ON);
    int err = kw_meta_client_new(&follow->client, loop, &options);
    if (err) {
        kw_live_free(follow->live);
        kw_free(follow->id);
        kw_free(follow);
        return err;
    }
    follow->flush = kw_flush_new(loop, opts->server, follow->client, follow->id);
    follow->families = kw_families_follow_new(loop, follow->client, follow->id, &opts->families);
    uv_timer_init(loop, &follow->fence_timer);
    follow->fence_timer.data = follow;
    uv_timer_init(loop, &follow->migration_timer);
    follow->migration_timer.data = follow;
    int rc = uv_mutex_init(&follow->lock);
    KW_ASSERT(rc == 0);
    *out = follow;
    return 0;
}

static void on_timer_closed(uv_handle_t *timer) {
    struct kw_follow *follow = timer->data;
    void (*closed)(void *ctx) = follow->closed;
    void *closed_ctx = follow->closed_ctx;
    kw_map_unref(follow->map);
    uv_mutex_destroy(&follow->lock);
    kw_live_free(follow->live);
    kw_free(follow->id);
    kw_free(follow);
    closed(closed_ctx);
}

static void on_fence_timer_closed(uv_handle_t *timer) {
    uv_close((uv_handle_t *)&((struct kw_follow *)timer->data)->migration_timer, on_timer_closed);
}

static void on_closed(void *ctx) {
    struct kw_follow *follow = ctx;
    kw_flush_close(follow->flush);
    kw_families_follow_close(follow->families);
    uv_close((uv_handle_t *)&follow->fence_timer, on_fence_timer_closed);
}

void kw_follow_close(struct kw_follow *follow, void (*closed)(void *ctx), void *ctx) {
    follow->closed = closed;
    follow->closed_ctx = ctx;
    kw_families_follow_stop(follow->families);
    kw_meta_client_close(follow->client, on_closed, follow);
}
