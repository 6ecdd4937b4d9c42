/*
 * Handles the metadata service's pushes: slot maps, fences, migrations, script flushes, settings, users and key
 * families. The connection status and the shard registry are copied under a lock, because workers read them for INFO.
 *
 * The settings are first read from any node, so that a proxy can start without a leader.
 * Later reads are linearizable, so that a lagging node cannot undo a change, but a restore can.
 */
#include "proxy/meta/sync.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/bind.h"
#include "base/resp/resp.h"
#include "base/version.h"
#include "base/warning.h"
#include "cluster/acl/users.h"
#include "cluster/discovery/discovery.h"
#include "cluster/failover/witness.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/shard_ids.h"
#include "cluster/topology/topology.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/consistency.h"
#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/core/slot_history.h"
#include "proxy/core/worker.h"
#include "proxy/meta/overrides.h"
#include "proxy/request/durable/durable.h"

enum {
    LEADERLESS_MS = 2000, /* an election takes less time */
    ACK_POLL_MS = 1,      /* writes usually finish sooner */
    ACK_REPEAT_MS = 200,  /* while a fence lasts */
    PUBLISHED_MS = 100,   /* upper bound for a new topology to reach the workers */
};

static const char service[] = "metadata service", settings[] = "cluster-wide settings";

/* Acknowledges a push once it has taken effect on every worker. */
struct ack {
    struct kw_meta_sync *sync;
    const char *subcommand; /* of KEYWAY PROXY */
    bool (*is_in_effect)(const struct kw_worker *worker);
    kw_meta_client_reply_fn *on_reply; /* may be NULL */
    uint64_t version;
    bool is_valid;     /* `version` may be acknowledged */
    unsigned barriers; /* in flight; only the last one covers `version` */
    uv_timer_t timer;
};

struct kw_meta_sync {
    struct kw_meta_watch *watch;    /* owned */
    struct kw_meta_client *client;  /* borrowed from it */
    struct kw_discovery *discovery; /* borrowed */
    struct kw_server *server;       /* borrowed */
    struct ack fence;               /* for the failover whose old primary is fenced; version 0: none */
    struct ack flush;               /* for the last SCRIPT FLUSH of any proxy */
    uv_timer_t migration_timer;     /* keeps a finished migration visible until workers have the new map */
    struct kw_map *map;             /* owned reference; NULL until the first map */
    bool down;                      /* the loss of the service has been logged */
    struct kw_overrides overrides;
    bool reading_settings;           /* a read of the cluster-wide settings is in flight */
    bool settings_stale;             /* they must be read again */
    bool applying_settings;          /* kw_overrides_apply() is running */
    bool settings_loaded;            /* they were applied at least once */
    bool was_connected;              /* this is not the first connection */
    unsigned durable_sent;           /* the number for "durable" being registered, or 0 */
    bool durable_stale;              /* its record may have been deleted or lost */
    bool promise_sent;               /* `durable in-sync` is being registered */
    bool promise_stale;              /* its record may have been deleted or lost */
    struct kw_family_sync *families; /* owned */
    struct kw_meta_sync_hooks hooks;
    uv_mutex_t lock;
    struct kw_meta_client_status status; /* guarded by `lock` */
    struct kw_str shard_registry;        /* owned; guarded by `lock`; kept while the service is unreachable */
    bool shard_registry_stale;           /* it must be read again */
    unsigned open_timers;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* ---- an empty service ---- */

/*
 * An empty service is acceptable only with evidence that the cluster is not attached. A running proxy remembers that it
 * received a slot map. A new proxy relies on the Redis nodes, whose own failover is disabled while they are attached.
 * Once the guard is on, it stays on.
 */
static void guard_against_empty_service(const struct kw_topology *topology) {
    bool reachable = false;
    for (unsigned i = 0; i < topology->node_count; i++) reachable |= topology->nodes[i].reachable;
    if (!reachable || kw_meta_nodes_guard() == KW_META_GUARD_ON) return;
    kw_meta_nodes_set_guard(topology->failover_disabled ? KW_META_GUARD_ON : KW_META_GUARD_OFF);
}

bool kw_meta_sync_rejects_service(const struct kw_meta_sync *sync) {
    return sync->status.empty;
}

bool kw_meta_sync_is_loaded(const struct kw_meta_sync *sync) {
    return sync->settings_loaded && kw_family_sync_is_loaded(sync->families);
}

void kw_meta_sync_stop_waiting(struct kw_meta_sync *sync) {
    kw_family_sync_on_unreachable(sync->families);
}

bool kw_meta_sync_is_applying(const struct kw_meta_sync *sync) {
    return sync->applying_settings;
}

bool kw_meta_sync_overrides(const struct kw_meta_sync *sync, const char *name) {
    return kw_overrides_include(&sync->overrides, name);
}

static void log_empty_service(const char *node) {
    kw_log(KW_LOG_WARNING,
           "Ignoring the metadata service, because node %s is empty. Locks and failover are unavailable. If the "
           "metadata was lost, run `keyway-cli meta restore`. For a new deployment, run `keyway-cli attach`.",
           node);
}

/* ---- shard IDs ---- */

static void on_shard_registry(void *ctx, int err, const char *reply, size_t len) {
    struct kw_meta_sync *sync = ctx;
    if (err || reply[0] == '-') {
        sync->shard_registry_stale = true; /* retried with the next heartbeat */
        return;
    }
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    struct kw_arg registry = kw_resp_take_string(&reader); /* empty if there is none */
    uv_mutex_lock(&sync->lock);
    kw_str_set(&sync->shard_registry, registry.data, registry.len);
    uv_mutex_unlock(&sync->lock);
    if (!sync->closed) kw_slot_history_set_registry(sync->server->moves.history, registry);
}

static void read_shard_registry(struct kw_meta_sync *sync) {
    sync->shard_registry_stale = kw_meta_client_command(sync->client, on_shard_registry, sync, "KEYWAY GET cluster %s",
                                                        KW_SHARD_REGISTRY_KEY) != 0;
}

unsigned *kw_meta_sync_shard_ids(struct kw_meta_sync *sync, const struct kw_topology *topology) {
    if (!sync) return kw_shard_ids_of_topology(topology, (struct kw_arg){0});
    uv_mutex_lock(&sync->lock);
    unsigned *ids =
        kw_shard_ids_of_topology(topology, (struct kw_arg){sync->shard_registry.data, sync->shard_registry.len});
    uv_mutex_unlock(&sync->lock);
    return ids;
}

/* ---- slot map ---- */

/* The map changes many times per second while transactions wait for such a replica. */
static bool has_lagging_member(const struct kw_map *map) {
    for (unsigned i = 0; i < map->node_count; i++)
        if (map->nodes[i].owed_offset) return true;
    return false;
}

/*
 * The settings must be known too, because they may ask for more than per-slot. That includes the `mset-atomic yes` of
 * Keyway 0.2, whose clients would otherwise get a split MSET from an upgraded proxy.
 */
static void update_default_consistency(struct kw_meta_sync *sync) {
    bool is_unattached = sync->map && sync->map->node_count == 0;
    kw_consistency_set_default(sync->server,
                               is_unattached && sync->settings_loaded && !sync->overrides.has_atomic_mset);
}

static void on_map(void *ctx, struct kw_map *map) {
    struct kw_meta_sync *sync = ctx;
    bool is_news = !sync->map || (sync->map->version != map->version && !has_lagging_member(map));
    kw_log(is_news ? KW_LOG_NOTICE : KW_LOG_VERBOSE,
           "Received slot map version %llu from the metadata service: %u node%s%s.", (unsigned long long)map->version,
           map->node_count, map->node_count == 1 ? "" : "s", map->node_count == 0 ? " (no cluster is attached)" : "");
    if (map->version > 0) kw_meta_nodes_set_guard(KW_META_GUARD_ON);
    kw_map_unref(sync->map);
    sync->map = kw_map_ref(map);
    sync->server->detached = map->node_count == 0 && map->version > 0;
    /* In this order, a worker never sees a known state that is wrong. A guess could tear a script. */
    sync->server->may_lock = map->node_count > 0;
    sync->server->may_lock_known = true;
    update_default_consistency(sync);
    kw_discovery_set_hint(sync->discovery, kw_map_view(map));
    if (map->version > 0) read_shard_registry(sync);
}

/* ---- fences and script flushes ---- */

static void poll_workers(uv_timer_t *timer);

static void on_workers_polled(void *ctx, bool is_in_effect) {
    struct ack *ack = ctx;
    struct kw_meta_sync *sync = ack->sync;
    KW_ASSERT(ack->barriers > 0);
    if (--ack->barriers > 0 || !ack->is_valid || sync->closed) return;
    if (!is_in_effect) {
        uv_timer_start(&ack->timer, poll_workers, ACK_POLL_MS, 0);
        return;
    }
    kw_meta_client_command(sync->client, ack->on_reply, ack, "KEYWAY PROXY %s %s %llu", ack->subcommand,
                           sync->server->info.run_id, (unsigned long long)ack->version);
}

static void poll_workers(uv_timer_t *timer) {
    struct ack *ack = KW_CONTAINER_OF(timer, struct ack, timer);
    if (ack->sync->closed) return;
    ack->barriers++;
    kw_server_barrier(ack->sync->server, ack->is_in_effect, on_workers_polled, ack);
}

/* A planned failover cannot continue without the acknowledgment, and a new leader has none, so it is repeated. */
static void on_fence_acked(void *ctx, int err, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    struct ack *fence = ctx;
    if (fence->is_valid && !fence->sync->closed) uv_timer_start(&fence->timer, poll_workers, ACK_REPEAT_MS, 0);
    if (err) kw_log(KW_LOG_VERBOSE, "Cannot acknowledge a fence to the metadata leader: %s.", kw_error_text(err));
}

/* The published topology now includes the fence. The workers still have to apply it, and to drain their writes. */
static void on_fence_published(void *ctx) {
    struct ack *fence = ctx;
    fence->is_valid = fence->version != 0;
    poll_workers(&fence->timer);
}

/* An empty node ID lifts the fence. A planned fence holds back only the writes that replicas must confirm. */
static void on_fence(struct kw_meta_sync *sync, const struct kw_meta_push *push) {
    char id[KW_TOPO_ID_LEN + 1] = "";
    uint64_t version = push->number;
    enum kw_fence fence = push->kind == KW_META_PUSH_LEAVING   ? KW_FENCE_LEAVING
                          : push->kind == KW_META_PUSH_SUSPECT ? KW_FENCE_SUSPECT
                                                               : KW_FENCE_FENCED;
    if (push->bytes.len < sizeof(id)) memcpy(id, push->bytes.data, push->bytes.len);
    if (!version && !sync->fence.version) return;
    sync->fence.version = version;
    sync->fence.is_valid = false;
    uv_timer_stop(&sync->fence.timer);
    kw_discovery_fence(sync->discovery, id, fence, version ? on_fence_published : NULL, &sync->fence);
}

/* A script that a worker is storing may reach the service after the flush, and the worker then deletes it. */
static bool has_no_script_writes(const struct kw_worker *worker) {
    return worker->scripts.writes == 0;
}

static void on_script_flush(struct kw_meta_sync *sync, uint64_t version) {
    struct ack *flush = &sync->flush;
    /* The first version is only a baseline: that flush happened before this process connected. */
    if (flush->is_valid && version > flush->version) kw_script_registry_clear(sync->server->scripts);
    flush->is_valid = true;
    /* A lagging node pushes an older version. New ones always increase, even after a restore. */
    if (version > flush->version) flush->version = version;
    poll_workers(&flush->timer);
}

/* ---- slot migrations ---- */

static void set_migration(struct kw_server *server, uint32_t migration_id, const struct kw_slot_set *plan) {
    kw_slot_history_set_migration(server->moves.history, migration_id, plan);
    atomic_store_explicit(&server->moves.migration_id, migration_id, memory_order_relaxed);
}

static void on_migration_timer(uv_timer_t *timer) {
    set_migration(((struct kw_meta_sync *)timer->data)->server, 0, NULL);
}

static void on_migration(struct kw_meta_sync *sync, uint32_t migration_id, struct kw_arg slots) {
    uv_timer_stop(&sync->migration_timer);
    if (!migration_id) {
        uv_timer_start(&sync->migration_timer, on_migration_timer, PUBLISHED_MS, 0);
        return;
    }
    struct kw_slot_set plan = {0};
    const char *end = slots.data + slots.len;
    if (kw_slot_set_parse(&plan, slots.data, end) != end) kw_slot_set_add_range(&plan, 0, KW_SLOT_COUNT - 1);
    set_migration(sync->server, migration_id, &plan);
}

/* ---- durability ---- */

static void on_durable_recorded(void *ctx, int err, const char *reply, size_t len) {
    struct kw_meta_sync *sync = ctx;
    unsigned level = sync->durable_sent;
    sync->durable_sent = 0;
    if (err || (reply[0] == '-' && !kw_resp_is_error(reply, len, "CONFLICT"))) {
        sync->durable_stale = true; /* retried with the next heartbeat */
    } else {
        sync->server->durable_recorded = level;
    }
}

static void on_promised(void *ctx, int err, const char *reply, size_t len KW_UNUSED) {
    struct kw_meta_sync *sync = ctx;
    sync->promise_sent = false;
    if (err || reply[0] == '-') {
        sync->promise_stale = true; /* retried with the next heartbeat */
    } else {
        sync->server->has_promised_in_sync = true;
    }
}

static void record_in_sync(struct kw_meta_sync *sync) {
    if (sync->promise_sent) return;
    if (sync->server->has_promised_in_sync && !sync->promise_stale) return;
    if (kw_meta_client_command(sync->client, on_promised, sync, "KEYWAY PROXY PROMISE in-sync")) return;
    sync->promise_sent = true;
    sync->promise_stale = false;
}

/* Registers the fewest replicas that confirm a write with a number for `durable`. */
static void record_replicas(struct kw_meta_sync *sync, unsigned weakest) {
    if (sync->durable_sent) return;
    if (weakest == sync->server->durable_recorded && !sync->durable_stale) return;
    char key[KW_DURABLE_KEY_SIZE];
    snprintf(key, sizeof(key), KW_DURABLE_KEY_FORMAT, weakest);
    if (kw_meta_client_command(sync->client, on_durable_recorded, sync, "KEYWAY PUT families %s promised EXPECT ABSENT",
                               key))
        return;
    sync->durable_sent = weakest;
    sync->durable_stale = false;
}

static void on_node_promises(void *ctx, const redisReply *reply) {
    struct kw_server *server = ctx;
    long long promises = kw_redis_reply_info_number(kw_redis_reply_string(reply), "keyway_promises");
    if (promises <= 0) return;
    if (promises & KW_PROMISES_IN_SYNC) server->has_promised_in_sync = true;
    if (!server->durable_recorded) server->durable_recorded = (unsigned)(promises & (KW_PROMISES_IN_SYNC - 1));
}

/*
 * Takes the promises from the primaries' copies, so that a proxy can start during an outage of the service. It then
 * knows what a running proxy remembers. Like that one, it registers its levels again when it connects.
 */
static void read_node_promises(struct kw_meta_sync *sync, const struct kw_topology *topology) {
    const char *argv[] = {"INFO", "keyway"};
    for (const struct kw_topo_node *node = topology->nodes; node < topology->nodes + topology->node_count; node++) {
        if (node->slot_count == 0) continue;
        (void)kw_discovery_command(sync->discovery, node, on_node_promises, sync->server, KW_ARRAY_LEN(argv), argv);
    }
}

/* The values of `durable` that this proxy's writes can have. */
struct durable_usage {
    struct kw_durability strongest; /* all of them combined */
    unsigned weakest;               /* the lowest number of replicas other than 0, or 0 if there is none */
    bool has_opted_out;             /* some writes wait for no replica */
};

/* A family or a user either adds to the proxy's `setting`, or opts out and then promises nothing. */
static void add_usage(struct durable_usage *usage, struct kw_durability setting, struct kw_durability added) {
    struct kw_durability durability = kw_durability_combine(setting, added);
    usage->strongest = kw_durability_combine(usage->strongest, durability);
    usage->has_opted_out |= added.is_off;
    if (durability.replicas == 0) return;
    if (usage->weakest == 0 || durability.replicas < usage->weakest) usage->weakest = durability.replicas;
}

void kw_meta_sync_record_durable(struct kw_meta_sync *sync) {
    if (sync->closed) return;
    const struct kw_families *families = kw_namespace_families();
    const struct kw_users *users = sync->server->users;
    struct kw_durability setting = kw_server_limits(sync->server)->durable;
    struct durable_usage usage = {.strongest = setting, .weakest = setting.replicas};
    usage.has_opted_out = !kw_durability_is_set(setting);
    for (size_t i = 0; i < kw_families_count(families); i++)
        add_usage(&usage, setting, kw_families_rules(families, i)->durable);
    for (size_t i = 0; i < users->count; i++) add_usage(&usage, setting, kw_user_durability(users->list[i]));

    kw_meta_watch_set_durable(sync->watch, usage.strongest.replicas, usage.has_opted_out);
    if (usage.weakest) record_replicas(sync, usage.weakest);
    if (usage.strongest.in_sync) record_in_sync(sync);
}

void kw_meta_sync_on_topology(struct kw_meta_sync *sync, const struct kw_topology *topology) {
    guard_against_empty_service(topology);
    if (!kw_meta_sync_has_leader(sync)) read_node_promises(sync, topology);
}

/* ---- cluster-wide settings ---- */

static void read_settings(struct kw_meta_sync *sync);

static void on_settings(void *ctx, int err, const char *reply, size_t len) {
    struct kw_meta_sync *sync = ctx;
    struct kw_str report = {0};
    sync->reading_settings = false;
    if (sync->closed) return;
    sync->applying_settings = true;
    if (!err) err = kw_overrides_apply(&sync->overrides, reply, len, &report);
    sync->applying_settings = false;
    if (err) {
        sync->settings_stale = true; /* retried with the next heartbeat */
        if (kw_meta_sync_has_leader(sync)) {
            kw_warning_ongoing(settings, LEADERLESS_MS,
                               "Cannot read them from the metadata leader. This proxy keeps its current settings. Make "
                               "sure that it can reach every metadata node.");
        }
    } else {
        (void)kw_warning_clear(settings);
        sync->settings_loaded = true;
        update_default_consistency(sync);
        sync->hooks.on_settings(sync->hooks.settings_ctx);
        kw_meta_watch_report(sync->watch, report.data);
        if (sync->settings_stale) read_settings(sync);
    }
    kw_str_deinit(&report);
}

static void read_settings(struct kw_meta_sync *sync) {
    sync->settings_stale = true;
    if (sync->reading_settings) return;
    if (kw_meta_client_command(sync->client, on_settings, sync,
                               sync->settings_loaded ? "KEYWAY LINEAR SCAN config 0 COUNT 1000"
                                                     : "KEYWAY SCAN config 0 COUNT 1000"))
        return;
    sync->reading_settings = true;
    sync->settings_stale = false;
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
    struct kw_meta_sync *sync = ctx;
    bool found_empty = status->empty && !sync->status.empty;
    watch_leader(status);
    if (found_empty) log_empty_service(status->node);
    /* A node without a leader does not receive new maps either. */
    kw_discovery_set_hint_stale(sync->discovery, !status->up || status->overdue || status->leader_id == 0);
    uv_mutex_lock(&sync->lock);
    sync->status = *status;
    uv_mutex_unlock(&sync->lock);
    if (found_empty)
        sync->hooks.on_users(sync->server->user_store); /* before kw_family_sync_on_unreachable() admits clients */
    if (status->up) kw_meta_sync_record_durable(sync);
    if (status->up && sync->settings_stale) read_settings(sync);
    if (status->up && sync->shard_registry_stale) read_shard_registry(sync);
}

static const char *remedy_for(int err) {
    if (err == KW_ERANGE) return "Upgrade all metadata nodes before the proxies.";
    return err == KW_EINVALID ? "Correct 'meta-secret'." : "Start the metadata nodes, or correct 'meta-nodes'.";
}

static void on_link(void *ctx, bool up, const struct kw_meta_client_status *status) {
    struct kw_meta_sync *sync = ctx;
    sync->durable_stale = sync->promise_stale = true;
    on_status(ctx, status);
    if (up) {
        /* The client switches nodes during an election, which does not warrant a notice. */
        kw_log(sync->down || !sync->was_connected ? KW_LOG_NOTICE : KW_LOG_VERBOSE, "%s to metadata node %s.",
               sync->down ? "Reconnected" : "Connected", status->node);
        sync->was_connected = true;
        if (!sync->settings_loaded) read_settings(sync); /* before the families, whose reply admits clients */
        sync->hooks.on_users(sync->server->user_store);
        kw_family_sync_refresh(sync->families);
        sync->down = false;
        return;
    }
    sync->down = true;
    if (!status->empty) {
        kw_log(KW_LOG_WARNING,
               "Cannot connect to any metadata node (%s: %s). Using the topology that the Redis nodes report. %s",
               status->node, status->why, remedy_for(status->err));
    }
    /* A timeout may only mean a busy host. Until this proxy has registered, the others cannot reach its clients. */
    if (!status->timed_out) kw_family_sync_on_unreachable(sync->families);
    on_fence(sync, &(struct kw_meta_push){.kind = KW_META_PUSH_FENCE, .bytes = {"", 0}}); /* no push would lift it */
}

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct kw_meta_sync *sync = ctx;
    switch (push->kind) {
    case KW_META_PUSH_FENCE:
    case KW_META_PUSH_SUSPECT:
    case KW_META_PUSH_LEAVING: on_fence(sync, push); break;
    case KW_META_PUSH_CONFIG: read_settings(sync); break;
    case KW_META_PUSH_REPORT: sync->hooks.on_report(sync->hooks.report_ctx); break;
    case KW_META_PUSH_ASK: sync->hooks.on_question(sync->server, push->number, push->bytes); break;
    case KW_META_PUSH_FLUSH: on_script_flush(sync, push->number); break;
    case KW_META_PUSH_MIGRATION: on_migration(sync, (uint32_t)push->number, push->bytes); break;
    case KW_META_PUSH_USERS: sync->hooks.on_users(sync->server->user_store); break;
    case KW_META_PUSH_FAMILIES:
        sync->durable_stale = sync->promise_stale = true;
        kw_family_sync_refresh(sync->families);
        break;
    default: break;
    }
}

bool kw_meta_sync_has_leader(const struct kw_meta_sync *sync) {
    return sync->status.up && sync->status.leader_id != 0;
}

struct kw_meta_client *kw_meta_sync_client(const struct kw_meta_sync *sync) {
    return sync->client;
}

struct kw_meta_watch *kw_meta_sync_watch(const struct kw_meta_sync *sync) {
    return sync->watch;
}

void kw_meta_sync_print(struct kw_meta_sync *sync, struct kw_str *out) {
    kw_str_printf(out, "meta_configured:%d\r\n", sync != NULL);
    if (!sync) return;
    uv_mutex_lock(&sync->lock);
    struct kw_meta_client_status status = sync->status;
    uv_mutex_unlock(&sync->lock);
    long long idle_ms = status.last_seen_ms ? (long long)(kw_clock_ms() - status.last_seen_ms) : -1;
    kw_str_printf(
        out,
        "meta_link:%s\r\nmeta_node:%s\r\nmeta_leader:%s\r\nmeta_map_version:%llu\r\nmeta_last_seen_ms:%lld\r\n"
        "meta_reconnects:%llu\r\nmeta_last_error:%s\r\n",
        status.up ? "up" : "down", status.node, status.leader, (unsigned long long)status.map_version, idle_ms,
        (unsigned long long)status.reconnects, status.up ? "" : status.why);
    const char *if_not_enabled = sync->server->may_lock_known ? "disabled" : "unknown";
    kw_str_printf(out, "meta_cross_slot_writes:%s\r\n", sync->server->may_lock ? "enabled" : if_not_enabled);
}

/* ---- lifecycle ---- */

static void init_timer(struct kw_meta_sync *sync, uv_loop_t *loop, uv_timer_t *timer) {
    uv_timer_init(loop, timer);
    timer->data = sync;
    sync->open_timers++;
}

int kw_meta_sync_start(struct kw_meta_sync **out, uv_loop_t *loop, const struct kw_meta_sync_options *opts) {
    const char *address = opts->server->address, *colon = strrchr(address, ':');
    bool is_wildcard = colon && kw_bind_is_wildcard(address, (size_t)(colon - address));
    struct kw_meta_registration identity = {
        .id = opts->server->info.run_id,
        .address = is_wildcard ? colon : address,
        .version = kw_version,
        .workers = opts->workers,
        .sentinel_port = opts->sentinel_port,
        .user = opts->user,
        .client_id_base = opts->server->client_id_base,
    };
    struct kw_meta_sync *sync = kw_malloc(sizeof(*sync));
    *sync = (struct kw_meta_sync){
        .discovery = opts->discovery,
        .server = opts->server,
        .hooks = opts->hooks,
        .overrides.cfg = opts->server->cfg,
        .fence = {.sync = sync, .subcommand = "FENCED", .is_in_effect = kw_durable_settle, .on_reply = on_fence_acked},
        .flush = {.sync = sync, .subcommand = "FLUSHED", .is_in_effect = has_no_script_writes},
    };
    struct kw_meta_watch_options options = {
        .client = {.nodes = opts->server->meta_nodes,
                   .connection = {.mode = KW_META_ANY_NODE,
                                  .secret = opts->server->meta_secret,
                                  .min_interface = KW_INTERFACE},
                   .on_link = on_link,
                   .on_status = on_status,
                   .on_push = on_push,
                   .ctx = sync},
        .identity = &identity,
        .on_map = on_map,
    };
    kw_meta_nodes_set_guard(opts->has_seeds ? KW_META_GUARD_UNDECIDED : KW_META_GUARD_ON);
    int err = kw_meta_watch_new(&sync->watch, loop, &options);
    if (err) {
        kw_free(sync);
        return err;
    }
    sync->client = kw_meta_watch_client(sync->watch);
    sync->families = kw_family_sync_new(loop, sync->client, opts->server, &opts->hooks.families);
    init_timer(sync, loop, &sync->fence.timer);
    init_timer(sync, loop, &sync->flush.timer);
    init_timer(sync, loop, &sync->migration_timer);
    int rc = uv_mutex_init(&sync->lock);
    KW_ASSERT(rc == 0);
    *out = sync;
    return 0;
}

static void on_timer_closed(uv_handle_t *timer) {
    struct kw_meta_sync *sync = timer->data;
    if (--sync->open_timers > 0) return;
    sync->closed(sync->closed_ctx);
    kw_map_unref(sync->map);
    kw_str_deinit(&sync->shard_registry);
    uv_mutex_destroy(&sync->lock);
    kw_overrides_deinit(&sync->overrides);
    kw_free(sync);
}

static void on_closed(void *ctx) {
    struct kw_meta_sync *sync = ctx;
    kw_family_sync_close(sync->families);
    uv_close((uv_handle_t *)&sync->fence.timer, on_timer_closed);
    uv_close((uv_handle_t *)&sync->flush.timer, on_timer_closed);
    uv_close((uv_handle_t *)&sync->migration_timer, on_timer_closed);
}

void kw_meta_sync_close(struct kw_meta_sync *sync, void (*closed)(void *ctx), void *ctx) {
    sync->closed = closed;
    sync->closed_ctx = ctx;
    kw_family_sync_stop(sync->families);
    kw_meta_watch_close(sync->watch, on_closed, sync);
}
