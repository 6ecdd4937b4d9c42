/*
 * What will hurt when the next Redis node dies. Each kind of fault is a row of a table with its words for one node, for
 * several, and what to do. KEYWAY STATUS has one sentence a kind, however many nodes it is true of; KEYWAY SHARDS has
 * what is true of a shard's own nodes.
 *
 * What is not known yet is no fault. Nor is it one of a replica that its primary is down: the failover will say.
 */
#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/failover/operation.h"
#include "cluster/topology/lock_module.h"
#include "raft/commands/health.h"
#include "raft/commands/quota.h"
#include "raft/failover/cross_slot.h"

enum {
    FAR_BEHIND = 8 * 1024 * 1024, /* bytes that a replica lacks of what its primary had a second earlier */
    UNLINKED_MS = 10000,          /* a shorter time without a link is how every copy begins */
    NAMED_MAX = 4,                /* nodes that a sentence names; the others are counted */
};

enum fault { NO_REPLICA, NO_ANSWER, ASTRAY, COPYING, NO_LINK, BEHIND, NOT_SAVED, NO_MODULE, FAULTS };

static const struct words {
    const char *one, *several, *advice;
} words[FAULTS] = {
    [NO_REPLICA] =
        {"has no replica", "have no replica",
         "Failover is not possible without one. Add a replica with `keyway-cli node add HOST:PORT --replica-of NODE`."},
    [NO_ANSWER] = {"has no reachable replica", "have no reachable replica",
                   "Failover is not possible without one. Restart a replica, or add one with `keyway-cli node add`."},
    [ASTRAY] = {"has rejoined but is not yet replicating from the new primary",
                "have rejoined but are not yet replicating from the new primaries",
                "This normally resolves within seconds. With 'keep-lost yes', save the node's data, then run "
                "`FLUSHALL` and `CLUSTER REPLICATE` on it."},
    [COPYING] = {"is still syncing from its primary", "are still syncing from their primaries",
                 "A replica cannot be promoted until the sync completes."},
    [NO_LINK] = {"has no replication link to its primary", "have no replication link to their primaries",
                 "New writes will be lost if the primary fails. Check the replica's log. A common cause is a wrong "
                 "'masterauth'."},
    [BEHIND] = {"is far behind its primary", "are far behind their primaries",
                "Unreplicated writes will be lost if the primary fails. Check the replica's CPU, disk and network."},
    [NOT_SAVED] =
        {"has persistence disabled", "have persistence disabled",
         "A power failure will lose the data. Unless it is a cache, run `CONFIG SET appendonly yes` on each node."},
    [NO_MODULE] = {"has not loaded the Keyway module", "have not loaded the Keyway module",
                   "Such a replica is not promoted, and such a primary ignores locks and fails cross-slot "
                   "writes. " KW_MODULE_FIX},
};

struct finding {
    enum fault fault;
    unsigned node; /* its index in the map */
};

struct findings {
    const struct kw_api *api;
    const struct kw_map *map;
    struct finding *list; /* own; room for three of each node */
    size_t count;
};

/* ---- finding */

static void add(struct findings *all, enum fault fault, unsigned node) {
    all->list[all->count++] = (struct finding){fault, node};
}

static bool is_up(const struct kw_probe *probe) {
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms;
}

static void look_at_replica(struct findings *all, unsigned node, const struct kw_probe *primary) {
    const struct kw_probe *probe = kw_failover_probe(all->api->failover, all->map->nodes[node].id);
    if (!is_up(probe) || !is_up(primary)) return;
    if (!kw_node_info_is_replica(&probe->info)) {
        add(all, ASTRAY, node);
    } else if (probe->info.syncing || probe->info.loading) {
        add(all, COPYING, node);
    } else if (probe->unlinked_ms) {
        if (kw_clock_ms() - probe->unlinked_ms >= UNLINKED_MS) add(all, NO_LINK, node);
    } else if (primary->offset_before - probe->info.offset > FAR_BEHIND) {
        add(all, BEHIND, node);
    }
}

static void look_at_shard(struct findings *all, unsigned shard) {
    const struct kw_map *map = all->map;
    const struct kw_probe *primary = kw_failover_probe(all->api->failover, map->nodes[shard].id);
    unsigned replicas = 0, down = 0;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary || map->nodes[i].primary_index != (int)shard) continue;
        const struct kw_probe *probe = kw_failover_probe(all->api->failover, map->nodes[i].id);
        replicas++;
        down += probe && (probe->health == KW_HEALTH_SILENT || probe->health == KW_HEALTH_GONE);
        look_at_replica(all, i, primary);
        if (kw_cross_slot_excludes(all->api->failover, map->nodes[i].id)) add(all, NO_MODULE, i);
    }
    if (kw_cross_slot_excludes(all->api->failover, map->nodes[shard].id)) add(all, NO_MODULE, shard);
    if (replicas == 0) add(all, NO_REPLICA, shard);
    if (replicas > 0 && down == replicas) add(all, NO_ANSWER, shard);
    if (is_up(primary) && !primary->info.appending && primary->save_points < 0) add(all, NOT_SAVED, shard);
}

static void findings_init(struct findings *all, const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    *all = (struct findings){.api = api, .map = map};
    all->list = kw_calloc(3 * (size_t)map->node_count + 1, sizeof(*all->list));
}

static void look_at_all(struct findings *all) {
    const struct kw_map *map = all->map;
    bool *owns = kw_calloc(map->node_count + 1, sizeof(*owns));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) owns[map->owner[slot]] = true;
    }
    for (unsigned i = 0; i < map->node_count && !map->standalone; i++) {
        if (owns[i]) look_at_shard(all, i);
    }
    kw_free(owns);
}

/* ---- saying */

/* "10.0.0.1:6379, 10.0.0.2:6379 and 3 others have no replica: ..."; nothing where it is true of no node. */
static void warn_fault(struct kw_api_list *list, const struct findings *all, enum fault fault) {
    struct kw_str nodes = {0};
    size_t count = 0;
    for (size_t i = 0; i < all->count; i++) {
        if (all->list[i].fault != fault || count++ >= NAMED_MAX) continue;
        kw_str_printf(&nodes, "%s%s", count > 1 ? ", " : "",
                      kw_api_node_address(&all->map->nodes[all->list[i].node]).text);
    }
    if (count == 0) return;
    if (count > NAMED_MAX) kw_str_printf(&nodes, " and %zu more", count - NAMED_MAX);
    kw_api_list_printf(list, "%s %s. %s", nodes.data, count > 1 ? words[fault].several : words[fault].one,
                       words[fault].advice);
    kw_str_deinit(&nodes);
}

static void warn_failover_running(struct kw_api_list *list, const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    struct kw_ptable_item item;
    struct kw_failover_op op;
    if (!kw_api_lookup(api, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item)) return;
    int from = kw_failover_op_parse(&op, item.value, item.value_len) ? kw_map_find(map, op.from) : -1;
    if (from < 0) return;
    int to = kw_map_find(map, op.to);
    struct kw_api_address successor = {"a replica"}, primary = kw_api_node_address(&map->nodes[from]);
    if (to >= 0) successor = kw_api_node_address(&map->nodes[to]);
    const char *error = kw_failover_step_error(api->failover);
    if (error) {
        kw_api_list_printf(list,
                           "A failover is in progress: %s is replacing %s, but %s. The shard may be unavailable until "
                           "you fix this error.",
                           successor.text, primary.text, error);
    } else {
        kw_api_list_printf(list, "A failover is in progress: %s is replacing %s. This usually takes about a second.",
                           successor.text, primary.text);
    }
}

static void warn_operations(struct kw_api_list *list, const struct kw_api *api) {
    const char *text = kw_failover_alarm(api->failover);
    if (text) {
        kw_api_list_printf(list,
                           "%s. The shard may be unavailable. Restart that node or its replicas. If a replica is "
                           "reachable and in sync, `keyway-cli failover NODE --force` promotes it without waiting.",
                           text);
    }
    warn_failover_running(list, api);
    for (unsigned i = 0; (text = kw_failover_loss(api->failover, i)); i++) kw_api_list_printf(list, "%s", text);
    text = kw_moves_alarm(api->moves);
    if (text) kw_api_list_printf(list, "The slot migration is stalled: %s. Run `keyway-cli ops` for details.", text);
}

struct kw_api_list kw_api_warnings(const struct kw_api *api) {
    struct findings all;
    struct kw_api_list list = {0};
    findings_init(&all, api);
    look_at_all(&all);
    warn_operations(&list, api);
    kw_api_disabled_features(api, &list);
    kw_api_node_problems(api, &list);
    for (enum fault fault = 0; fault < FAULTS; fault++) warn_fault(&list, &all, fault);
    kw_quota_warnings(api, &list);
    kw_free(all.list);
    return list;
}

void kw_api_shard_warnings(const struct kw_api *api, unsigned primary, struct kw_str *out) {
    struct findings all;
    struct kw_api_list list = {0};
    findings_init(&all, api);
    if (!all.map->standalone) look_at_shard(&all, primary);
    for (size_t i = 0; i < all.count; i++) {
        kw_api_list_printf(&list, "%s %s", kw_api_node_address(&all.map->nodes[all.list[i].node]).text,
                           words[all.list[i].fault].one);
    }
    kw_api_list_write(&list, out);
    kw_free(all.list);
}
