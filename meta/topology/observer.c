/*
 * Compares each topology from discovery with the recorded map. If they differ, it submits the new map as a
 * compare-and-swap on the recorded version. Only one submission is in flight, and the comparison is repeated after a
 * conflict or a concurrent change.
 *
 * If a submission fails because leadership was lost, the next leader observes and submits the same change. Discovery
 * reports failed nodes as part of the topology.
 */
#include "meta/topology/observer.h"

#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/str.h"
#include "cluster/discovery/discovery.h"
#include "cluster/topology/seeds.h"
#include "meta/history/state/history.h"
#include "meta/leader/authority.h"
#include "meta/state/bans.h"
#include "meta/state/operations.h"
#include "raft/node.h"

enum { REGRESSION_MS = 2000 }; /* by then, discovery has replaced or dropped a view, unless its node is BUSY */

struct kw_observer {
    uv_loop_t *loop;
    uv_timer_t regression_timer;             /* repeats the comparison once a regression has lasted */
    struct kw_raft_node *raft_node;          /* borrowed */
    const struct kw_authority *authority;    /* borrowed */
    struct kw_discovery *discovery;          /* owned; NULL if not observing */
    const struct kw_meta_settings *settings; /* borrowed */
    bool submitting;
    bool closing;
    struct kw_map *seed_map;  /* owned reference: the map that seeded discovery */
    struct kw_topology *seen; /* owned reference: the latest topology */
    /* Owned references to the last pair that was compared, which is not compared again. */
    struct kw_map *compared_map;
    struct kw_topology *compared_seen;
    uint64_t hinted_version;     /* version of the map that discovery last got as a hint, or 0 */
    struct kw_topology *written; /* owned reference: the last topology committed */
    uint64_t written_version;    /* version of the resulting map */
    unsigned refs;               /* one until it is closed, and one for each outstanding callback */
    /* For each slot, when `seen` began to give it to no owner or to one with a lower epoch; or 0. */
    uint64_t regressed_ms[KW_SLOT_COUNT];
};

static void reconcile(struct kw_observer *observer);

/* ---- validation */

static bool shares_a_node(const struct kw_map *map, const struct kw_topology *seen) {
    for (unsigned i = 0; i < seen->node_count; i++) {
        if (kw_map_find(map, seen->nodes[i].id) >= 0) return true;
    }
    return false;
}

/* Returns true if the slot would move to an owner with a lower epoch. */
static bool regresses_epoch(const struct kw_map *map, const struct kw_map *fresh, unsigned slot) {
    if (map->owner[slot] < 0 || fresh->owner[slot] < 0) return false;
    const struct kw_map_node *recorded = &map->nodes[map->owner[slot]], *reported = &fresh->nodes[fresh->owner[slot]];
    return reported->config_epoch < recorded->config_epoch && strcmp(recorded->id, reported->id) != 0;
}

/*
 * Returns true if an unreachable member would lose a slot to an owner with a lower epoch. The reachable nodes, such as
 * a partitioned primary, have then missed a change.
 */
static bool misses_change(const struct kw_map *map, const struct kw_topology *seen, const struct kw_map *fresh) {
    int checked_owner = -1;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] == checked_owner || !regresses_epoch(map, fresh, slot)) continue;
        checked_owner = map->owner[slot];
        int index = kw_topology_find_id(seen, map->nodes[checked_owner].id);
        if (index >= 0 && !seen->nodes[index].reachable) return true;
    }
    return false;
}

const char *kw_observer_reject_reason(const struct kw_map *map, const struct kw_topology *seen,
                                      const struct kw_map *fresh) {
    unsigned reachable = 0;
    for (unsigned i = 0; i < seen->node_count; i++) reachable += seen->nodes[i].reachable;
    if (reachable == 0) return "no Redis node is reachable";
    if (seen->owned_slots == 0) return "no slot has an owner";
    if (!shares_a_node(map, seen)) return "the nodes belong to a different cluster";
    if (misses_change(map, seen, fresh)) return "all reachable nodes missed the latest change";
    return NULL;
}

/* ---- submitting changes */

static void set_compared(struct kw_observer *observer, struct kw_map *map, struct kw_topology *seen) {
    struct kw_map *old_map = observer->compared_map;
    struct kw_topology *old_seen = observer->compared_seen;
    observer->compared_map = map ? kw_map_ref(map) : NULL;
    observer->compared_seen = seen ? kw_topology_ref(seen) : NULL;
    kw_map_unref(old_map);
    kw_topology_unref(old_seen);
}

static void unref(void *ctx) {
    struct kw_observer *observer = ctx;
    KW_ASSERT(observer->refs > 0);
    if (--observer->refs > 0) return;
    set_compared(observer, NULL, NULL);
    kw_topology_unref(observer->seen);
    kw_topology_unref(observer->written);
    kw_free(observer);
}

static void on_written(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_observer *observer = ctx;
    KW_ASSERT(observer->submitting);
    observer->submitting = false;
    if (observer->closing) {
        unref(observer);
        return;
    }
    observer->refs--;
    if (code || result->code) {
        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_VERBOSE, "observer: Cannot store the slot map: %s.",
                       kw_error_text(code ? code : result->code));
        kw_topology_unref(observer->written);
        observer->written = NULL;
        /* A map that the state machine rejected as invalid is not resubmitted. */
        if (code || result->code == KW_ECONFLICT) set_compared(observer, NULL, NULL);
    } else {
        observer->written_version = result->version;
        kw_log(KW_LOG_NOTICE, "observer: The cluster topology changed. The slot map is now at version %llu.",
               (unsigned long long)result->version);
    }
    if (!code) reconcile(observer);
}

static void submit(struct kw_observer *observer, const struct kw_map *map, const struct kw_map *fresh) {
    KW_ASSERT(!observer->submitting);
    struct kw_str bytes = {0};
    struct kw_meta_record record = kw_meta_record_map(&bytes, fresh, map->version);
    observer->submitting = kw_raft_node_requests_submit(observer->raft_node, &record, on_written, observer) == 0;
    if (observer->submitting) {
        observer->refs++;
        kw_topology_unref(observer->written);
        observer->written = kw_topology_ref(observer->seen);
    } else {
        set_compared(observer, NULL, NULL); /* retry on the next change */
    }
    kw_str_deinit(&bytes);
}

static void on_regression_timer(uv_timer_t *timer) {
    set_compared(timer->data, NULL, NULL);
    reconcile(timer->data);
}

/*
 * Returns true if the topology may just be older than the map, because the nodes reply at different times:
 *
 *   1. A migration hands a slot over, and records its target, whose epoch was already the highest.
 *   2. Discovery still has an earlier view of the target. At that same epoch, the view denies the map's claim.
 *   3. The topology gives the slot to the source, or to no node, until the target has been polled again.
 *
 * Recording that would undo a finished migration for a moment. So a regression is recorded only if it lasts.
 */
static bool may_be_outdated(struct kw_observer *observer, const struct kw_map *map, const struct kw_map *fresh) {
    uint64_t now = kw_clock_ms(), due_ms = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        uint64_t *regressed_ms = &observer->regressed_ms[slot];
        bool loses_owner = map->owner[slot] >= 0 && fresh->owner[slot] < 0;
        if (loses_owner || regresses_epoch(map, fresh, slot)) {
            if (!*regressed_ms) *regressed_ms = now;
            due_ms = MAX(due_ms, *regressed_ms + REGRESSION_MS);
        } else {
            *regressed_ms = 0;
        }
    }
    if (now >= due_ms) return false;

    uv_timer_start(&observer->regression_timer, on_regression_timer, due_ms - now, 0);
    return true;
}

static void reconcile(struct kw_observer *observer) {
    struct kw_topology *seen = observer->seen;
    if (!observer->discovery || !seen || observer->submitting) return;
    struct kw_map *map = kw_meta_state_map(kw_raft_node_state(observer->raft_node));
    KW_ASSERT(map); /* empty if no cluster is attached */
    if (map == observer->compared_map && seen == observer->compared_seen) return;
    set_compared(observer, map, seen);
    struct kw_arg bans = kw_bans_record(kw_raft_node_state(observer->raft_node));
    struct kw_map *fresh = kw_bans_drop_removed(bans, map, kw_map_from_topology(seen));
    /* In a shard without a term, the nodes may report a promotion before the failover has recorded it. */
    struct kw_failover_op op = {0};
    (void)kw_operations_read_failover(kw_raft_node_state(observer->raft_node), NULL, &op);
    kw_map_keep_decisions(fresh, map, op.from, op.to);
    const char *reason = kw_observer_reject_reason(map, seen, fresh);
    if (may_be_outdated(observer, map, fresh)) {
        kw_discovery_refresh_soon(observer->discovery);
    } else if (reason) {
        static struct kw_log_limit limit;
        bool hint_only = seen->version == 1; /* no node has had time to reply */
        kw_log_limited(&limit, hint_only ? KW_LOG_VERBOSE : KW_LOG_NOTICE,
                       "observer: Ignoring the topology that the Redis nodes report: %s.", reason);
    } else if ((seen != observer->written || map->version != observer->written_version) && !kw_map_equal(map, fresh)) {
        submit(observer, map, fresh);
    }
    kw_map_unref(fresh);
}

/* ---- discovery */

static void on_topology(void *ctx, struct kw_topology *topo) {
    struct kw_observer *observer = ctx;
    kw_topology_unref(observer->seen);
    observer->seen = kw_topology_ref(topo);
    reconcile(observer);
}

/* A former leader could introduce a node that its successor has removed from the cluster. */
static void send_meet(void *ctx, struct kw_control_link *link, int argc, const char **argv) {
    const struct kw_observer *observer = ctx;
    (void)kw_authority_send(observer->authority, (struct kw_node_route){.link = link}, NULL, NULL, argc, argv, NULL);
}

/* Appends the addresses of the primaries, or of the replicas, up to the limit for seeds. */
static void add_seeds(struct kw_str *seeds, const struct kw_map *map, bool primaries, unsigned *count) {
    for (unsigned i = 0; i < map->node_count && *count < KW_SEEDS_MAX; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        if (node->primary != primaries || node->port == 0 || !node->host[0]) continue;
        if ((*count)++ > 0) kw_str_append_text(seeds, " ");
        kw_str_printf(seeds, strchr(node->host, ':') ? "[%s]:%u" : "%s:%u", node->host, node->port);
    }
}

static void start(struct kw_observer *observer, struct kw_map *map) {
    KW_ASSERT(!observer->discovery && !observer->seed_map);
    struct kw_str seeds = {0};
    unsigned count = 0;
    add_seeds(&seeds, map, true, &count); /* if the limit is reached, the primaries lead to the other nodes */
    add_seeds(&seeds, map, false, &count);
    struct kw_discovery_options options = {
        .seeds = seeds.data ? seeds.data : "",
        .names = observer->settings->cluster_nodes[0] ? observer->settings->cluster_nodes : NULL,
        .send_meet = send_meet,
        .user = observer->settings->cluster_username,
        .password = observer->settings->cluster_password,
        .auth_impact = "Automatic failover is unavailable for its shard.",
        .on_topology = on_topology,
        .ctx = observer,
    };
    int err = kw_discovery_new(&observer->discovery, observer->loop, &options);
    if (err) {
        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "observer: The slot map has no usable node address. Topology changes will not be detected. Run "
                       "`keyway-cli attach` again.");
        observer->discovery = NULL;
    } else {
        kw_log(KW_LOG_NOTICE, "observer: Monitoring %u Redis node%s.", map->node_count,
               map->node_count == 1 ? "" : "s");
        observer->seed_map = kw_map_ref(map);
        kw_discovery_start(observer->discovery);
    }
    kw_str_deinit(&seeds);
}

static void stop(struct kw_observer *observer) {
    if (!observer->discovery) return;
    observer->refs++;
    kw_discovery_close(observer->discovery, unref, observer);
    observer->discovery = NULL;
    kw_topology_unref(observer->seen);
    kw_topology_unref(observer->written);
    observer->seen = observer->written = NULL;
    observer->hinted_version = 0;
    memset(observer->regressed_ms, 0, sizeof(observer->regressed_ms));
    kw_map_unref(observer->seed_map);
    observer->seed_map = NULL;
    set_compared(observer, NULL, NULL);
    if (!observer->closing) kw_log(KW_LOG_NOTICE, "observer: stopped");
}

/* Returns true if the recorded map now belongs to a different cluster than the observed one. */
static bool observes_other_cluster(const struct kw_observer *observer, const struct kw_map *map) {
    if (!observer->discovery) return false;
    if (observer->seen) return !shares_a_node(map, observer->seen);
    return !kw_map_shares_a_node(map, observer->seed_map);
}

/*
 * Every map is a hint for discovery. After a failover, it is newer than the observed topology. Redis erases a node's
 * address when another node responds there, and only the map then keeps that node, its slots and its in-sync set. The
 * map also identifies the cluster if a foreign node has taken an address.
 */
static void hint_map_change(struct kw_observer *observer, struct kw_map *map) {
    if (!observer->discovery || map->version == observer->hinted_version) return;
    struct kw_topology_view *view = kw_map_view(map);
    if (!view) return;
    observer->hinted_version = map->version;
    kw_discovery_set_hint(observer->discovery, view);
}

void kw_observer_update(struct kw_observer *observer, bool leader) {
    KW_ASSERT(!observer->closing);
    struct kw_map *map = kw_meta_state_map(kw_raft_node_state(observer->raft_node));
    bool wanted = leader && map->node_count > 0;
    if (!wanted || observes_other_cluster(observer, map)) stop(observer);
    if (wanted && !observer->discovery) start(observer, map);
    hint_map_change(observer, map);
    reconcile(observer);
}

/* ---- lifecycle */

struct kw_observer *kw_observer_new(uv_loop_t *loop, struct kw_raft_node *raft_node,
                                    const struct kw_authority *authority, const struct kw_meta_settings *settings) {
    struct kw_observer *observer = kw_calloc(1, sizeof(*observer));
    *observer = (struct kw_observer){
        .loop = loop, .raft_node = raft_node, .authority = authority, .settings = settings, .refs = 1};
    uv_timer_init(loop, &observer->regression_timer);
    observer->regression_timer.data = observer;
    return observer;
}

void kw_observer_reload_auth(struct kw_observer *observer) {
    const struct kw_meta_settings *settings = observer->settings;
    if (observer->discovery)
        kw_discovery_set_auth(observer->discovery, settings->cluster_username, settings->cluster_password);
}

const struct kw_topology *kw_observer_topology(const struct kw_observer *observer) {
    return observer->seen;
}

bool kw_observer_misses_nodes(const struct kw_observer *observer) {
    return observer && observer->discovery && kw_discovery_has_unusable_address(observer->discovery);
}

void kw_observer_refresh(struct kw_observer *observer) {
    if (observer && observer->discovery) kw_discovery_refresh_soon(observer->discovery);
}

static void on_timer_closed(uv_handle_t *handle) {
    unref(handle->data);
}

void kw_observer_close(struct kw_observer *observer) {
    KW_ASSERT(!observer->closing);
    observer->closing = true;
    stop(observer);
    uv_close((uv_handle_t *)&observer->regression_timer, on_timer_closed);
}
