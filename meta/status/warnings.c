/*
 * Finds conditions that put data or availability at risk when a Redis node fails. A table holds the singular text,
 * plural text and advice for each kind of fault. KEYWAY STATUS reports one message per kind, and KEYWAY SHARDS reports
 * the faults of each shard's nodes.
 *
 * Unknown state is not a fault. A replica is not checked while its primary is down, because failover reports that.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/backup_log.h"
#include "cluster/nodes/server_module.h"
#include "cluster/restore.h"
#include "meta/api/address.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/families/commands.h"
#include "meta/families/learning.h"
#include "meta/history/commands.h"
#include "meta/history/text.h"
#include "meta/locks/quota.h"
#include "meta/migration/migrator.h"
#include "meta/state/operations.h"
#include "meta/status/readiness.h"
#include "meta/status/status.h"
#include "meta/topology/observer.h"

enum { LISTED_MAX = 4 }; /* nodes listed per message; the rest are counted */

enum fault {
    PARKED,
    DISK_EXIT,
    DISK_FAILING,
    NO_REPLICA,
    NO_REACHABLE_REPLICA,
    ABSENT_PRIMARY,
    DIVERGED,
    OLDER_RELEASE,
    NOT_REPLICATING,
    SYNCING,
    NO_LINK,
    STUCK,
    LAGGING,
    NO_PERSISTENCE,
    NO_MODULE,
    OTHER_MODULE,
    FAULT_COUNT
};

static const struct fault_text {
    const char *singular, *plural, *advice;
} fault_text[FAULT_COUNT] = {
    [PARKED] = {"has keys that a parked transaction has locked", "have keys that a parked transaction has locked",
                "A node failed twice while it ran that transaction. Commands on its keys fail. " KW_PARKED_FIX},
    [DISK_EXIT] = {"went down after failing to write to disk", "went down after failing to write to disk",
                   "Free up space on the disk, or enlarge it. Then start the node again."},
    [DISK_FAILING] = {"cannot write to disk", "cannot write to disk",
                      "Such a replica may exit, and does not replace a primary whose disk is full. Check its log, and "
                      "free up space on its disk."},
    [NO_REPLICA] =
        {"has no replica", "have no replica",
         "Failover is not possible without one. Add a replica with `keyway-cli node add HOST:PORT --replica-of NODE`."},
    [NO_REACHABLE_REPLICA] =
        {"has no reachable replica", "have no reachable replica",
         "Failover is not possible without one. Restart a replica, or add one with `keyway-cli node add`."},
    [ABSENT_PRIMARY] = {"is a former primary that has not rejoined", "are former primaries that have not rejoined",
                        "No slots migrate to or from such a node's shard. Start the node, or make sure that it stays "
                        "down and run `keyway-cli node remove HOST:PORT`."},
    [DIVERGED] = {"has rejected writes of its primary", "have rejected writes of their primaries",
                  "Such a replica lacks data, and is not promoted automatically until a full synchronization. Its log "
                  "names the command. Give it the primary's server release, modules and settings, and restart it."},
    [OLDER_RELEASE] = {"runs an older server release than its primary",
                       "run older server releases than their primaries",
                       "Such a replica can reject writes, and may be unable to synchronize again. Upgrade it now."},
    [NOT_REPLICATING] = {"has rejoined but is not yet replicating from the new primary",
                         "have rejoined but are not yet replicating from the new primaries",
                         "This normally resolves within seconds. With 'keep-lost yes', save the node's data, then set "
                         "'keep-lost no' until it has rejoined."},
    [SYNCING] = {"is still syncing from its primary", "are still syncing from their primaries",
                 "A replica cannot be promoted until the sync completes."},
    [NO_LINK] = {"has no replication link to its primary", "have no replication link to their primaries",
                 "Such a replica receives no writes. Check its log. A common cause is a wrong 'masterauth'."},
    [STUCK] = {"cannot catch up with its primary", "cannot catch up with their primaries",
               "Such a replica needs a full synchronization, which Keyway starts at most once in five minutes. To "
               "start it now, run `keyway-cli node rebuild HOST:PORT`."},
    [LAGGING] = {"has not caught up with its primary", "have not caught up with their primaries",
                 "Such a replica is not in the in-sync set. If this persists, check its CPU, disk and network."},
    [NO_PERSISTENCE] =
        {"has persistence disabled", "have persistence disabled",
         "A power failure will lose the data. Unless it is a cache, run `CONFIG SET appendonly yes` on each node, "
         "and add that setting to its configuration file."},
    [NO_MODULE] = {"has not loaded the Keyway module", "have not loaded the Keyway module",
                   "Such a replica is not promoted, and such a primary ignores locks and fails cross-slot "
                   "writes. " KW_MODULE_FIX},
    [OTHER_MODULE] =
        {"has another version of the Keyway module", "have other versions of the Keyway module",
         "Failover works, but such a primary fails cross-slot writes and receives no slots. " KW_MODULE_FIX},
};

struct finding {
    enum fault fault;
    unsigned node; /* its index in the map */
};

struct findings {
    const struct kw_api *api;
    const struct kw_map *map;
    struct finding *list; /* owned; capacity for four per node */
    size_t count;
};

/* ---- checks */

static void add(struct findings *all, enum fault fault, unsigned node) {
    KW_ASSERT(all->count < 4 * (size_t)all->map->node_count);
    all->list[all->count++] = (struct finding){fault, node};
}

static bool is_up(const struct kw_probe *probe) {
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms;
}

static void check_replica(struct findings *all, unsigned node, const struct kw_probe *primary) {
    const struct kw_probe *probe = kw_failover_node_probe(all->api->failover, all->map->nodes[node].id);
    enum kw_sync sync = all->map->nodes[node].sync;
    if (kw_failover_disk_has_failed(all->api->failover, all->map->nodes[node].id))
        add(all, is_up(probe) ? DISK_FAILING : DISK_EXIT, node);
    if (!is_up(probe) && all->map->nodes[node].replaced) add(all, ABSENT_PRIMARY, node);
    if (is_up(probe) && is_up(primary) && kw_node_info_release(&probe->info) < kw_node_info_release(&primary->info))
        add(all, OLDER_RELEASE, node);
    if (is_up(probe) && (probe->info.diverged || kw_failover_rebuild_is_needed(all->api->failover, probe->id))) {
        add(all, probe->info.diverged ? DIVERGED : STUCK, node);
        return;
    }
    if (sync > KW_SYNC_OUT || !is_up(probe) || !is_up(primary) || primary->info.loading) return;
    if (probe->info.loading && !probe->info.syncing) return; /* KEYWAY NODES reports its progress */
    if (!kw_node_info_is_replica(&probe->info)) {
        add(all, NOT_REPLICATING, node);
    } else if (probe->info.syncing) {
        add(all, SYNCING, node);
    } else if (strcmp(probe->info.link, "up") != 0) {
        add(all, NO_LINK, node);
    } else if (sync == KW_SYNC_OUT) {
        add(all, LAGGING, node);
    }
}

static void check_module(struct findings *all, unsigned node) {
    const char *id = all->map->nodes[node].id;
    if (!kw_failover_node_lacks_module(all->api->failover, id)) return;
    add(all, kw_node_info_runs_lease(&kw_failover_node_probe(all->api->failover, id)->info) ? OTHER_MODULE : NO_MODULE,
        node);
}

static void check_shard(struct findings *all, unsigned shard) {
    KW_ASSERT(shard < all->map->node_count);
    const struct kw_map *map = all->map;
    const struct kw_probe *primary = kw_failover_node_probe(all->api->failover, map->nodes[shard].id);
    unsigned replicas = 0, down = 0;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary || map->nodes[i].primary_index != (int)shard) continue;
        replicas++;
        down += kw_failover_access_is_down(all->api->failover, map->nodes[i].id);
        check_replica(all, i, primary);
        check_module(all, i);
    }
    check_module(all, shard);
    if (is_up(primary) && primary->info.parked_slots > 0) add(all, PARKED, shard);
    if (replicas == 0) add(all, NO_REPLICA, shard);
    if (replicas > 0 && down == replicas) add(all, NO_REACHABLE_REPLICA, shard);
    /* A server reports its append-only file as disabled while it loads that file. */
    if (is_up(primary) && !primary->info.loading && !primary->info.aof_enabled && primary->save_points < 0)
        add(all, NO_PERSISTENCE, shard);
}

static struct findings findings_of(const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    return (struct findings){api, map, kw_calloc(4 * (size_t)map->node_count + 1, sizeof(struct finding)), 0};
}

static void check_all_shards(struct findings *all) {
    const struct kw_map *map = all->map;
    unsigned *slots = kw_map_slot_counts(map);
    for (unsigned i = 0; i < map->node_count; i++) {
        if (slots[i] > 0) check_shard(all, i);
    }
    kw_free(slots);
}

/* Drops the findings that a host's notice already reports. */
static void drop_explained(struct findings *all, const struct kw_hosts *hosts) {
    size_t kept = 0;
    for (size_t i = 0; i < all->count; i++) {
        struct finding finding = all->list[i];
        if (finding.fault == ABSENT_PRIMARY && kw_hosts_explain_node(hosts, finding.node)) continue;
        if (finding.fault == NO_REACHABLE_REPLICA && kw_hosts_explain_replicas(hosts, finding.node)) continue;
        all->list[kept++] = finding;
    }
    all->count = kept;
}

/* ---- messages */

/* Appends a message like "10.0.0.1:6379, 10.0.0.2:6379 and 3 more have no replica. ..." if any node has the fault. */
static void warn_fault(struct kw_api_list *list, const struct findings *all, enum fault fault) {
    struct kw_str nodes = {0};
    size_t count = 0;
    for (size_t i = 0; i < all->count; i++) {
        if (all->list[i].fault != fault || count++ >= LISTED_MAX) continue;
        kw_str_printf(&nodes, "%s%s", count > 1 ? ", " : "",
                      kw_api_address_of_node(&all->map->nodes[all->list[i].node]).text);
    }
    if (count == 0) return;
    if (count > LISTED_MAX) kw_str_printf(&nodes, " and %zu more", count - LISTED_MAX);
    kw_api_list_printf(list, "%s %s. %s", nodes.data, count > 1 ? fault_text[fault].plural : fault_text[fault].singular,
                       fault_text[fault].advice);
    kw_str_deinit(&nodes);
}

static void warn_failover_running(struct kw_api_list *list, const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    struct kw_failover_op op;
    int from = kw_operations_read_failover(kw_api_state(api), NULL, &op) ? kw_map_find(map, op.from) : -1;
    if (from < 0) return;
    int to = kw_map_find(map, op.to);
    struct kw_api_address successor = {"a replica"}, primary = kw_api_address_of_node(&map->nodes[from]);
    if (to >= 0) successor = kw_api_address_of_node(&map->nodes[to]);
    const char *error = kw_failover_tracker_step_error(api->failover);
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

static void warn_failover_paused(struct kw_api_list *list, const struct kw_api *api) {
    long long left_ms = kw_failover_policy_pause_left_ms(kw_api_state(api));
    struct kw_str left = {0};
    if (left_ms == 0) return;
    kw_str_append_text(&left, left_ms > 0 ? "for another " : "indefinitely");
    if (left_ms > 0) kw_history_text_append_duration(&left, (uint64_t)left_ms);
    kw_api_list_printf(list,
                       "Automatic failover is paused %s. A primary that fails is not replaced. Run `keyway-cli "
                       "failover resume` when the maintenance is done.",
                       left.data);
    kw_str_deinit(&left);
}

static void warn_operations(struct kw_api_list *list, const struct kw_api *api) {
    const char *text = kw_failover_loop_alarm(api->failover);
    if (text) {
        kw_api_list_printf(
            list,
            "%s. The shard may be unavailable. Restart that node or its replicas. If a replica is "
            "reachable, `keyway-cli failover NODE --force` promotes it, and loses the writes that it lacks.",
            text);
    }
    warn_failover_running(list, api);
    for (unsigned i = 0; (text = kw_failover_loss_report_message(api->failover, i)); i++)
        kw_api_list_printf(list, "%s", text);
    text = kw_migrator_alarm(api->migration);
    if (text) kw_api_list_printf(list, "The slot migration is stalled: %s. Run `keyway-cli ops` for details.", text);
    text = kw_family_commands_alarm(api);
    if (text) {
        kw_api_list_printf(
            list,
            "The move of a key family is stalled, which delays migrations and backups: %s. The move continues "
            "when that shard recovers.",
            text);
    }
    if (kw_meta_state_version(kw_api_state(api), KW_META_FAMILIES, KW_RESTORE_KEY)) {
        kw_api_list_printf(list, "A restore has not finished, so clients get LOADING. " KW_RESTORE_ADVICE);
    }
}

static void warn_backup_log(struct kw_api_list *list, const struct kw_api *api) {
    struct kw_str text = {0};
    struct kw_arg record = kw_meta_state_value(kw_api_state(api), KW_META_FAMILIES, KW_BACKUP_LOG_KEY);
    if (kw_backup_log_warn(record, (int64_t)(kw_clock_wall_us() / 1000), &text))
        kw_api_list_add(list, text.data, text.len);
    kw_str_deinit(&text);
}

static void warn_mixed_products(struct kw_api_list *list, const struct kw_api *api) {
    struct kw_str nodes = {0};
    if (kw_failover_node_products_differ(api->failover, &nodes)) {
        kw_api_list_printf(list,
                           "%s. No keys migrate, and a replica that differs from its primary is not promoted. Restart "
                           "the node that has changed with its previous server, or remove it. " KW_PRODUCT_ADVICE ".",
                           nodes.data);
    } else if (kw_observer_misses_nodes(api->observer)) {
        kw_api_list_printf(
            list,
            "A Redis node has joined this Valkey cluster, which lists it under an unusable address. "
            "Keyway cannot reach it. Stop it, and run `CLUSTER FORGET` on the other nodes. " KW_PRODUCT_ADVICE ".");
    }
    kw_str_deinit(&nodes);
}

void kw_status_warnings_node_problems(const struct kw_api *api, enum kw_node_problem first, enum kw_node_problem last,
                                      struct kw_api_list *list) {
    for (enum kw_node_problem kind = first; kind <= last; kind++) {
        struct kw_str message = {0};
        if (kw_maintenance_problem_count(kw_failover_node_maintenance(api->failover), kind, &message))
            kw_api_list_printf(list, "%s", message.data);
        kw_str_deinit(&message);
    }
}

struct kw_api_list kw_status_warnings_failed_safety_steps(const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    struct kw_api_list list = {0};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_node_probe(api->failover, node->id);
        if (!probe || !probe->info_ms || probe->health == KW_HEALTH_GONE) continue;
        const char *text;
        for (unsigned i = 0; (text = kw_node_info_failed_step(&probe->info, i)); i++)
            kw_api_list_printf(&list, "Redis node %s %s", kw_api_address_of_node(node).text, text);
    }
    kw_status_warnings_node_problems(api, KW_PROBLEM_LEASE, KW_PROBLEM_WRITES - 1, &list);
    return list;
}

struct kw_api_list kw_status_warnings_list(const struct kw_api *api, const struct kw_hosts *hosts) {
    struct findings all = findings_of(api);
    struct kw_api_list list = {0};
    check_all_shards(&all);
    drop_explained(&all, hosts);
    if (kw_status_reports_culprit(api)[0]) kw_api_list_printf(&list, "%s", kw_status_reports_culprit(api));
    warn_failover_paused(&list, api);
    warn_operations(&list, api);
    warn_backup_log(&list, api);
    warn_mixed_products(&list, api);
    kw_status_access_disabled_features(api, &list);
    kw_status_warnings_node_problems(api, 0, KW_PROBLEM_LEASE - 1, &list);
    for (enum fault fault = 0; fault < FAULT_COUNT; fault++) warn_fault(&list, &all, fault);
    kw_lock_quota_warnings(api, &list);
    kw_learning_warnings(api, &list);
    kw_free(all.list);
    return list;
}

void kw_status_warnings_write_shard(const struct kw_api *api, unsigned primary, struct kw_str *out) {
    struct findings all = findings_of(api);
    struct kw_api_list list = {0};
    check_shard(&all, primary);
    for (size_t i = 0; i < all.count; i++) {
        kw_api_list_printf(&list, "%s %s", kw_api_address_of_node(&all.map->nodes[all.list[i].node]).text,
                           fault_text[all.list[i].fault].singular);
    }
    kw_api_list_write(&list, out);
    kw_free(all.list);
}
