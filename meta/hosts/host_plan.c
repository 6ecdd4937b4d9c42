/* Examines the shards, the metadata nodes and the proxies as if the host, and every other drained host, had stopped. */
#include "meta/hosts/host_plan.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/net/address.h"
#include "cluster/topology/host.h"
#include "meta/api/address.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/history/state/history.h"
#include "meta/proxies/registry.h"
#include "meta/state/drained_hosts.h"
#include "meta/state/operations.h"

struct planner {
    struct kw_host_plan *plan;
    const struct kw_api *api;
    const struct kw_map *map;
    const char *host;
    bool shuts_down;
};

static bool is_here(const struct planner *planner, const char *host) {
    return strcmp(host, planner->host) == 0;
}

static enum kw_drained_by drained_by(const struct planner *planner, const char *host) {
    return kw_drained_hosts_cause(kw_api_state(planner->api), host);
}

static bool stays_in_service(const struct planner *planner, const char *host) {
    return !is_here(planner, host) && !drained_by(planner, host);
}

/* ---- shards */

static const struct kw_probe *probe_of(const struct planner *planner, const struct kw_map_node *node) {
    return kw_failover_node_probe(planner->api->failover, node->id);
}

static bool has_current_data(const struct planner *planner, const struct kw_map_node *node) {
    const struct kw_probe *probe = probe_of(planner, node);
    if (!probe || !probe->info_ms || kw_failover_access_is_unavailable(planner->api->failover, node->id)) return false;
    /* Until it has saved a full sync, a crash loses its data. If the host stops regardless, it is still the best copy.
     */
    if (probe->info.aof_stale && !planner->shuts_down) return false;
    return node->primary || node->sync == KW_SYNC_IN;
}

/*
 * Returns true if the replica could take over once it is in sync. If this host stops regardless, an automatic failover
 * would promote a replica on a host that an operator has drained, so a planned one might as well.
 */
static bool is_candidate(const struct planner *planner, const struct kw_map_node *replica) {
    const struct kw_probe *probe = probe_of(planner, replica);
    enum kw_drained_by tolerated = planner->shuts_down ? KW_DRAINED_BY_OPERATOR : KW_DRAINED_BY_NONE;
    if (is_here(planner, replica->host) || drained_by(planner, replica->host) > tolerated) return false;
    if (!probe || kw_failover_access_is_down(planner->api->failover, replica->id)) return false;
    bool refuses_promotion = probe->info_ms && kw_node_info_is_replica(&probe->info) && probe->info.priority == 0;
    return !refuses_promotion;
}

/* The rest of the shard can follow an older release, but may reject the writes of a newer one. */
static bool is_better(const struct planner *planner, const struct kw_map_node *one, const struct kw_map_node *than) {
    KW_ASSERT(one->primary_index == than->primary_index);
    const struct kw_node_info *info = &probe_of(planner, one)->info, *other = &probe_of(planner, than)->info;
    if (drained_by(planner, one->host) != drained_by(planner, than->host)) return !drained_by(planner, one->host);
    long newer_by = kw_node_info_release(info) - kw_node_info_release(other);
    if (newer_by) return newer_by < 0;
    return info->priority < other->priority;
}

struct shard {
    bool has_node_here;
    unsigned remaining_copies;             /* with current data, on hosts that stay in service */
    const struct kw_map_node *successor;   /* the best candidate that is in sync, or NULL */
    const struct kw_map_node *catching_up; /* a candidate that is not, or NULL */
};

static struct shard examine_shard(const struct planner *planner, unsigned primary) {
    const struct kw_map *map = planner->map;
    struct shard shard = {0};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary_index != (int)primary) continue;
        shard.has_node_here |= is_here(planner, node->host);
        shard.remaining_copies += stays_in_service(planner, node->host) && has_current_data(planner, node);
        if (node->primary || !is_candidate(planner, node)) continue;
        if (!has_current_data(planner, node)) {
            shard.catching_up = node;
        } else if (!shard.successor || is_better(planner, node, shard.successor)) {
            shard.successor = node;
        }
    }
    return shard;
}

static void plan_failover(const struct planner *planner, const struct kw_map_node *primary, const struct shard *shard) {
    struct kw_host_plan *plan = planner->plan;
    struct kw_failover_op op;
    bool is_running = kw_operations_read_failover(kw_api_state(planner->api), primary->id, &op);
    bool must_move =
        is_here(planner, primary->host) && !kw_failover_access_is_down(planner->api->failover, primary->id);
    /* A failback that began just before the drain may still bring a primary to this host. */
    if (is_running && op.reason == KW_FAILOVER_PLANNED) {
        kw_api_list_printf(&plan->waits, "the failover of %s", kw_api_address_of_node(primary).text);
    } else if (must_move && shard->successor) {
        kw_str_resp_array(&plan->failovers.items, 2);
        kw_str_resp_text(&plan->failovers.items, kw_api_address_of_node(primary).text);
        kw_str_resp_text(&plan->failovers.items, kw_api_address_of_node(shard->successor).text);
        plan->failovers.count++;
    } else if (must_move && shard->catching_up) {
        kw_api_list_printf(&plan->waits, "replica %s to be in sync", kw_api_address_of_node(shard->catching_up).text);
    }
}

static void plan_shard(const struct planner *planner, unsigned index, unsigned shard_id) {
    const struct kw_map_node *primary = &planner->map->nodes[index];
    struct kw_api_list *risks = &planner->plan->risks;
    struct shard shard = examine_shard(planner, index);
    unsigned durable = kw_proxy_registry_durable(planner->api);
    if (!shard.has_node_here) return;
    plan_failover(planner, primary, &shard);
    if (is_here(planner, primary->host) && !shard.successor) {
        kw_api_list_printf(risks,
                           "Shard %u would be unavailable, because no in-sync replica on a host in service can replace "
                           "its primary %s. Add a replica, resume its host, or wait until it is in sync.",
                           shard_id, kw_api_address_of_node(primary).text);
    } else if (shard.remaining_copies == 0) {
        kw_api_list_printf(risks,
                           "Shard %u would have no copy in service, because its primary %s is unavailable or on a "
                           "drained host. Restart that node, or resume its host.",
                           shard_id, kw_api_address_of_node(primary).text);
    } else if (shard.remaining_copies <= durable) {
        kw_api_list_printf(risks,
                           "Shard %u would have too few replicas for 'durable %u', so such writes would fail with "
                           "NOREPLICAS. Add a replica, or lower 'durable'.",
                           shard_id, durable);
    }
}

/* ---- metadata nodes and proxies */

static void plan_members(const struct planner *planner) {
    struct kw_raft_node_stats stats;
    unsigned voters = 0, here = 0, remaining = 0;
    bool leads_here = false;
    kw_raft_node_stats(planner->api->raft_node, &stats);
    for (const struct kw_raft_node_member *member = stats.members; member < stats.members + stats.member_count;
         member++) {
        if (!member->voter) continue;
        bool is_up =
            member->peer.id == stats.id || kw_failover_health_hears_from(planner->api->failover, member->peer.id);
        voters++;
        if (member->peer.id == stats.id) leads_here = is_here(planner, member->peer.address.host);
        here += is_here(planner, member->peer.address.host);
        remaining += is_up && stays_in_service(planner, member->peer.address.host);
    }
    if (here > 0 && remaining * 2 <= voters) {
        kw_api_list_printf(&planner->plan->risks,
                           "The metadata service would lose its quorum, with %u of %u nodes in service, so failover "
                           "and locks would stop. Start the other metadata nodes, or resume their hosts.",
                           remaining, voters);
    } else if (leads_here) {
        kw_api_list_printf(&planner->plan->waits, "the metadata leadership to move");
    }
}

/* A proxy on a loopback address cannot take over the clients of one that other hosts connect to. */
static bool is_sidecar(const struct planner *planner, struct kw_arg host) {
    char name[KW_ADDRESS_TEXT_SIZE];
    snprintf(name, sizeof(name), "%.*s", (int)host.len, host.data);
    return kw_address_is_loopback_host(name) && !kw_address_is_loopback_host(planner->host);
}

static void plan_proxies(const struct planner *planner) {
    struct kw_arg drained = kw_drained_hosts_record(kw_api_state(planner->api));
    struct kw_pages_table_item proxy;
    unsigned here = 0, remaining = 0;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(planner->api, KW_META_PROXIES), &cursor, &proxy);) {
        struct kw_arg host = kw_host_of(kw_api_address_of_proxy(&proxy));
        if (is_sidecar(planner, host)) continue;
        if (kw_arg_equals(host, planner->host)) {
            here++;
        } else if (!kw_drained_hosts_find(drained, host) && kw_proxy_registry_is_serving(planner->api, &proxy)) {
            remaining++;
        }
    }
    if (here == 0 || remaining > 0) return;
    kw_api_list_printf(&planner->plan->risks, "Clients could not connect, because no other host has a proxy in "
                                              "service. Start another proxy, or resume its host.");
}

void kw_host_plan_init(struct kw_host_plan *plan, const struct kw_api *api, const char *host, bool shuts_down) {
    KW_ASSERT(host[0] != '\0');
    const struct planner planner = {plan, api, kw_api_slot_map(api), host, shuts_down};
    unsigned *shard_ids = kw_history_map_shard_ids(kw_api_state(api));
    unsigned *slots = kw_map_slot_counts(planner.map);
    *plan = (struct kw_host_plan){0};
    for (unsigned i = 0; i < planner.map->node_count; i++) {
        if (slots[i] > 0) plan_shard(&planner, i, shard_ids[i]);
    }
    plan_members(&planner);
    plan_proxies(&planner);
    kw_free(slots);
    kw_free(shard_ids);
}

void kw_host_plan_deinit(struct kw_host_plan *plan) {
    kw_str_deinit(&plan->failovers.items);
    kw_str_deinit(&plan->waits.items);
    kw_str_deinit(&plan->risks.items);
}
