/* Combines the in-sync sets, the offsets that the nodes report, and the forecast of the failover planner. */
#include "meta/status/readiness.h"

#include "base/alloc.h"
#include "cluster/failover/in_sync.h"
#include "cluster/failover/plan.h"
#include "meta/api/address.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/history/commands.h"
#include "meta/history/state/history.h"
#include "meta/history/text.h"

long long kw_readiness_offset(const struct kw_api *api, const struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_node_probe(api->failover, node->id);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms ? probe->info.offset : -1;
}

long long kw_readiness_lag(const struct kw_api *api, const struct kw_map_node *node) {
    long long offset = kw_readiness_offset(api, node);
    long long ahead =
        node->primary_index < 0 ? -1 : kw_readiness_offset(api, &kw_api_slot_map(api)->nodes[node->primary_index]);
    if (offset < 0 || ahead < 0) return -1;
    return ahead > offset ? ahead - offset : 0; /* the offsets are sampled at different times */
}

bool kw_readiness_is_in_sync(const struct kw_api *api, const struct kw_map_node *node) {
    if (node->sync != KW_SYNC_IN || node->primary_index < 0) return false;
    if (kw_readiness_offset(api, node) + 1 >= node->owed_offset) return true;
    return !kw_failover_access_is_unavailable(api->failover, kw_api_slot_map(api)->nodes[node->primary_index].id);
}

bool kw_readiness_is_replaced(const struct kw_api *api, const struct kw_map_node *node) {
    if (!node->replaced || node->primary_index < 0 || !kw_failover_access_is_down(api->failover, node->id))
        return false;
    return !kw_failover_access_is_unavailable(api->failover, kw_api_slot_map(api)->nodes[node->primary_index].id);
}

const char *kw_readiness_sync_name(const struct kw_api *api, const struct kw_map_node *node) {
    if (node->primary) return "";
    if (node->sync != KW_SYNC_IN) return kw_sync_name(node->sync);
    if (!kw_readiness_is_in_sync(api, node)) return kw_sync_name(KW_SYNC_OUT);
    const struct kw_probe *probe = kw_failover_node_probe(api->failover, node->id);
    bool is_saving = probe && probe->info.aof_stale && !kw_node_info_has_failed(&probe->info, KW_SAFETY_LEASE_FILE);
    return is_saving ? KW_SYNC_SAVING_NAME : kw_sync_name(KW_SYNC_IN);
}

long long kw_readiness_stale_ms(const struct kw_api *api, const struct kw_map_node *node) {
    if (node->primary || kw_readiness_is_in_sync(api, node)) return -1;
    return kw_failover_data_age_ms(api->failover, node->id);
}

/* An unknown age counts as the highest. */
static bool is_newer(const struct kw_api *api, const struct kw_map_node *one, const struct kw_map_node *than) {
    return (unsigned long long)kw_readiness_stale_ms(api, one) < (unsigned long long)kw_readiness_stale_ms(api, than);
}

struct kw_readiness_exposure kw_readiness_exposure(const struct kw_api *api, unsigned primary) {
    const struct kw_map *map = kw_api_slot_map(api);
    KW_ASSERT(primary < map->node_count);
    struct kw_readiness_exposure result = {.loss_bytes = -1, .stale_ms = -1};
    result.is_down = kw_failover_access_is_outage(api->failover, map->nodes[primary].id);
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || node->primary_index != (int)primary) continue;
        result.replicas++;
        if (kw_readiness_is_in_sync(api, node)) {
            long long lag = kw_readiness_lag(api, node);
            result.in_sync++;
            result.available += !kw_failover_access_is_unavailable(api->failover, node->id);
            if (lag >= 0 && (result.loss_bytes < 0 || lag < result.loss_bytes)) result.loss_bytes = lag;
        } else if (!kw_failover_access_is_unavailable(api->failover, node->id) &&
                   (!result.best || is_newer(api, node, result.best))) {
            result.best = node;
        }
    }
    if (result.in_sync > 0) result.blocked = kw_failover_loop_forecast(api->failover, map->nodes[primary].id);
    if (result.blocked) result.loss_bytes = -1;
    if (result.in_sync > 0) result.best = NULL;
    if (result.best) result.stale_ms = kw_readiness_stale_ms(api, result.best);
    return result;
}

static void append_age(struct kw_str *out, long long stale_ms) {
    if (stale_ms <= 0) {
        kw_str_append_text(out, stale_ms == 0 ? "up to date" : "of unknown age");
        return;
    }
    kw_history_text_append_duration(out, (uint64_t)stale_ms);
    kw_str_append_text(out, " old");
}

/*
 * Some writes are always in flight, and the offsets of two nodes are sampled at different times. So a small lag says
 * nothing about what a crash would lose.
 */
static void describe_takeover(const struct kw_api *api, long long lag_bytes, struct kw_str *out) {
    enum { MEGABYTE = 1024 * 1024, NOTABLE_LAG_BYTES = 16 * MEGABYTE }; /* as in the alerts */
    bool paused = kw_failover_policy_pause_left_ms(kw_api_state(api)) != 0;
    kw_str_append_text(out, paused ? "failover is paused; a forced one promotes a replica" : "a replica takes over");
    if (lag_bytes >= 0 && lag_bytes < NOTABLE_LAG_BYTES) return;

    if (lag_bytes < 0)
        kw_str_append_text(out, ", but its lag is unknown");
    else
        kw_str_printf(out, ", but it lacks %lld MB of writes", lag_bytes / MEGABYTE);
    if (kw_failover_policy_all_writes_wait(kw_api_state(api)))
        kw_str_append_text(out, "; it has every acknowledged write");
}

/* A leader that has lost its majority steps down only after the election timeout. */
static bool has_quorum(const struct kw_api *api) {
    struct kw_raft_node_stats stats;
    unsigned voters = 0, connected = 0;
    kw_raft_node_stats(api->raft_node, &stats);
    for (unsigned i = 0; i < stats.member_count; i++) {
        voters += stats.members[i].voter;
        connected += stats.members[i].voter && stats.members[i].level != 0;
    }
    return stats.leader_id != 0 && (stats.leader_id != stats.id || 2 * connected > voters);
}

bool kw_readiness_can_fail_over(const struct kw_api *api, const struct kw_readiness_exposure *exposure) {
    if (!has_quorum(api) || kw_failover_policy_pause_left_ms(kw_api_state(api)) != 0) return false;
    return exposure->available > 0 && !exposure->blocked && !exposure->is_down;
}

void kw_readiness_describe_exposure(const struct kw_api *api, const struct kw_readiness_exposure *exposure,
                                    struct kw_str *out) {
    if (exposure->is_down) kw_str_append_text(out, "it is down now: ");
    if (exposure->replicas == 0) {
        kw_str_append_text(out, "no failover; there is no replica");
    } else if (!has_quorum(api)) {
        kw_str_append_text(out, "failover is unavailable; the metadata service has no leader with a majority");
    } else if (exposure->blocked) {
        kw_str_printf(out, "no safe failover; %s", exposure->blocked);
    } else if (exposure->available == 0 && !exposure->best) {
        kw_str_append_text(out, "no automatic failover; no replica is available");
    } else if (exposure->in_sync == 0) {
        long long max_loss_s =
            kw_failover_policy_max_loss_s(kw_api_state(api), api->options.settings->failover_max_loss_s);
        bool allowed = kw_in_sync_allows_loss(max_loss_s, exposure->stale_ms);
        const char *outcome = allowed ? "a failover with data loss" : "no automatic failover";
        kw_str_printf(out, "%s; the data of %s is ", outcome, kw_api_address_of_node(exposure->best).text);
        append_age(out, exposure->stale_ms);
    } else if (exposure->is_down && kw_failover_policy_pause_left_ms(kw_api_state(api)) == 0) {
        kw_str_append_text(out, "no replica has taken over yet");
    } else {
        describe_takeover(api, exposure->loss_bytes, out);
    }
}

/* A shard whose primary is down is reported as down instead. */
void kw_readiness_unprotected_shards(const struct kw_api *api, const struct kw_hosts *hosts, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned *shard_ids = kw_history_map_shard_ids(kw_api_state(api));
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!map->nodes[i].primary || kw_failover_access_is_unavailable(api->failover, map->nodes[i].id)) continue;
        if (kw_hosts_explain_replicas(hosts, i)) continue;
        struct kw_readiness_exposure exposure = kw_readiness_exposure(api, i);
        struct kw_str text = {0};
        if (exposure.blocked && kw_map_owns_slots(map, (int)i)) {
            kw_api_list_printf(list, "Shard %u cannot fail over safely if its primary %s crashes: %s.", shard_ids[i],
                               kw_api_address_of_node(&map->nodes[i]).text, exposure.blocked);
        }
        if (exposure.replicas == 0 || exposure.in_sync > 0 || !kw_map_owns_slots(map, (int)i)) continue;
        kw_readiness_describe_exposure(api, &exposure, &text);
        if (exposure.best && kw_failover_rebuild_is_needed(api->failover, exposure.best->id)) {
            kw_str_printf(&text, ". Run `keyway-cli node rebuild %s`", kw_api_address_of_node(exposure.best).text);
        } else {
            kw_str_append_text(&text,
                               ". Wait for a replica to catch up, or restart one that is down or has rejected writes");
        }
        kw_api_list_printf(list, "Shard %u has no in-sync replica. If its primary %s crashes: %s.", shard_ids[i],
                           kw_api_address_of_node(&map->nodes[i]).text, text.data);
        kw_str_deinit(&text);
    }
    kw_free(shard_ids);
}
