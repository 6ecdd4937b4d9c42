/*
 * The health of the attached cluster as this metadata node sees it. KEYWAY PROBLEMS lists the maintenance steps that
 * keep failing.
 */
#include "meta/status/health.h"

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/failover/plan.h"
#include "meta/failover/failover.h"
#include "meta/history/commands.h"
#include "meta/history/state/history.h"
#include "meta/maintenance/maintenance.h"
#include "meta/proxies/registry.h"

unsigned kw_api_unavailable_slots(const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned count = 0;
    if (map->node_count == 0) return 0;
    bool *down = kw_calloc(map->node_count, sizeof(*down));
    for (unsigned i = 0; i < map->node_count; i++) down[i] = kw_failover_is_outage(api->failover, map->nodes[i].id);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) count += map->owner[slot] < 0 || down[map->owner[slot]];
    kw_free(down);
    return count;
}

/* ---- in-sync sets */

long long kw_api_offset(const struct kw_api *api, const struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_probe(api->failover, node->id);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms ? probe->info.offset : -1;
}

long long kw_api_lag(const struct kw_api *api, const struct kw_map_node *node) {
    long long offset = kw_api_offset(api, node);
    long long ahead =
        node->primary_index < 0 ? -1 : kw_api_offset(api, &kw_api_slot_map(api)->nodes[node->primary_index]);
    if (offset < 0 || ahead < 0) return -1;
    return ahead > offset ? ahead - offset : 0; /* the offsets are sampled at different times */
}

long long kw_api_stale_ms(const struct kw_api *api, const struct kw_map_node *node) {
    if (node->primary || node->primary_index < 0 || node->sync == KW_SYNC_IN || node->left_ms == 0) return -1;
    uint64_t end_ms = kw_failover_served_until_ms(api->failover, kw_api_slot_map(api)->nodes[node->primary_index].id);
    return end_ms > node->left_ms ? (long long)(end_ms - node->left_ms) : 0;
}

struct kw_api_exposure kw_api_exposure(const struct kw_api *api, unsigned primary) {
    const struct kw_map *map = kw_api_slot_map(api);
    KW_ASSERT(primary < map->node_count);
    struct kw_api_exposure result = {.loss_bytes = -1, .stale_ms = -1};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || node->primary_index != (int)primary) continue;
        result.replicas++;
        if (kw_api_sync(api, node) == KW_SYNC_IN) {
            long long lag = kw_api_lag(api, node);
            result.in_sync++;
            if (lag >= 0 && (result.loss_bytes < 0 || lag < result.loss_bytes)) result.loss_bytes = lag;
        } else if (!kw_failover_is_unavailable(api->failover, node->id) &&
                   (!result.best || node->left_ms > result.best->left_ms)) {
            result.best = node;
        }
    }
    if (result.in_sync > 0) result.blocked = kw_failover_forecast(api->failover, map->nodes[primary].id);
    if (result.blocked) result.loss_bytes = -1;
    if (result.in_sync > 0 || !api->options.settings->failover) result.best = NULL;
    if (result.best) result.stale_ms = kw_api_stale_ms(api, result.best);
    return result;
}

void kw_api_describe_exposure(const struct kw_api *api, const struct kw_api_exposure *exposure, struct kw_str *out) {
    if (exposure->replicas == 0) {
        kw_str_append_text(out, "no failover; there is no replica");
    } else if (!api->options.settings->failover) {
        kw_str_append_text(out, "Redis Cluster promotes a replica, whose data may be of any age");
    } else if (exposure->blocked) {
        kw_str_printf(out, "no safe failover; %s", exposure->blocked);
    } else if (exposure->in_sync == 0 && !exposure->best) {
        kw_str_append_text(out, "no automatic failover; no replica is available");
    } else if (exposure->in_sync == 0) {
        bool allowed = kw_failover_allows_loss(api->options.settings->failover_max_loss_s, exposure->stale_ms);
        const char *outcome = allowed ? "a failover with data loss" : "no automatic failover";
        kw_str_printf(out, "%s; the data of %s is ", outcome, kw_api_node_address(exposure->best).text);
        if (exposure->stale_ms >= 0) kw_api_append_duration(out, (uint64_t)exposure->stale_ms);
        kw_str_append_text(out, exposure->stale_ms >= 0 ? " old" : "of unknown age");
    } else {
        bool paused = kw_failover_pause_left_ms(kw_api_state(api)) != 0;
        kw_str_append_text(out, paused ? "failover is paused; a forced one loses " : "a failover loses ");
        if (exposure->loss_bytes < 0)
            kw_str_append_text(out, "an unknown number of bytes");
        else
            kw_str_printf(out, "%lld byte%s", exposure->loss_bytes, exposure->loss_bytes == 1 ? "" : "s");
    }
}

/* A shard whose primary is down is reported as down instead. */
static void add_unprotected_shards(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned *shard_ids = kw_meta_state_shard_ids(kw_api_state(api));
    for (unsigned i = 0; i < map->node_count && api->options.settings->failover; i++) {
        if (!map->nodes[i].primary || kw_failover_is_unavailable(api->failover, map->nodes[i].id)) continue;
        struct kw_api_exposure exposure = kw_api_exposure(api, i);
        struct kw_str text = {0};
        if (exposure.blocked && kw_map_owns_slots(map, (int)i)) {
            kw_api_list_printf(list, "Shard %u cannot fail over safely if its primary %s crashes: %s.", shard_ids[i],
                               kw_api_node_address(&map->nodes[i]).text, exposure.blocked);
        }
        if (exposure.replicas == 0 || exposure.in_sync > 0 || !kw_map_owns_slots(map, (int)i)) continue;
        kw_api_describe_exposure(api, &exposure, &text);
        if (exposure.best && kw_failover_is_stuck(api->failover, exposure.best->id)) {
            kw_str_printf(&text, ". Run `keyway-cli node rebuild %s`", kw_api_node_address(exposure.best).text);
        } else {
            kw_str_append_text(&text,
                               ". Wait for a replica to catch up, or restart one that is down or has rejected writes");
        }
        kw_api_list_printf(list, "Shard %u has no in-sync replica. If its primary %s crashes: %s.", shard_ids[i],
                           kw_api_node_address(&map->nodes[i]).text, text.data);
        kw_str_deinit(&text);
    }
    kw_free(shard_ids);
}

void kw_api_durability_problems(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned needed = kw_api_proxies_durable(api), count = 0;
    const struct kw_map_node *first = NULL;
    for (unsigned i = 0; i < map->node_count && needed; i++) {
        const struct kw_probe *probe = kw_failover_probe(api->failover, map->nodes[i].id);
        if (!probe || !probe->info_ms || probe->info.replicas >= needed || !kw_map_owns_slots(map, (int)i)) continue;
        if (count++ == 0) first = &map->nodes[i];
    }
    if (!first) return;
    kw_api_list_printf(
        list,
        "Too few replicas are connected for 'durable %u' in %u shard%s, such as that of primary %s. Such "
        "writes there fail with NOREPLICAS. Add or restart replicas, or lower 'durable'.",
        needed, count, count == 1 ? "" : "s", kw_api_node_address(first).text);
}

static void add_restart_risks(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_probe(api->failover, node->id);
        if (!probe || !probe->access.restart_risk) continue;
        kw_api_list_printf(list, "Redis node %s would lose data at its next start. %s", kw_api_node_address(node).text,
                           probe->access.restart_risk);
    }
}

struct kw_api_list kw_api_shard_problems(const struct kw_api *api) {
    struct kw_api_list list = {0};
    struct kw_str text = {0};
    if (kw_maintenance_problem(kw_failover_maintenance(api->failover), KW_PROBLEM_WRITES, &text))
        kw_api_list_printf(&list, "%s", text.data);
    kw_str_deinit(&text);
    add_restart_risks(api, &list);
    add_unprotected_shards(api, &list);
    return list;
}

void kw_api_node_problems(const struct kw_api *api, struct kw_api_list *list) {
    for (enum kw_node_problem kind = 0; kind < KW_PROBLEM_WRITES; kind++) {
        struct kw_str message = {0};
        if (kw_maintenance_problem(kw_failover_maintenance(api->failover), kind, &message))
            kw_api_list_printf(list, "%s", message.data);
        kw_str_deinit(&message);
    }
}

static void handle_problems(struct kw_api_call *call) {
    struct kw_api_list messages = {0};
    kw_api_node_problems(call->api, &messages);
    kw_api_list_write(&messages, call->out);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|problems", 2, KW_API_READ, 0, handle_problems, 0, "", "List the maintenance steps that Redis nodes keep rejecting. Only the leader knows them."},
};
/* clang-format on */
const struct kw_api_feature kw_health_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
