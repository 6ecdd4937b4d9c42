/* Updates a worker's routing table and nodes from a topology or redirect. */
#include "proxy/request/route/routing_table.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/order/queue.h"
#include "proxy/upstream/link.h"

static const char replaced[] = "the node has failed and is being replaced";

static void mark_node(struct kw_node *node, const struct kw_topo_node *from) {
    node->alias[0] = '\0';
    if (from->name[0]) snprintf(node->alias, sizeof(node->alias), "%s:%u", from->name, node->port);
    if (node->serves_slots) {
        node->successor = NULL;
        node->redirected_us = 0;
    } else if (from->has_open_slots) {
        node->redirected_us = kw_worker_now_us(node->worker); /* it may have keys that were written elsewhere */
    }
    /* Reset the backoff, so that a promoted or recovered node is contacted immediately. */
    if (node->serves_slots || from->reachable) node->connect_not_before_us = 0;
    if (from->reachable) {
        node->failures = 0;
        node->outage.unreachable_us = 0;
    } else if (!node->outage.unreachable_us) {
        node->outage.unreachable_us = kw_worker_now_us(node->worker);
    }
    /* A failed node that the proxy can reach has just recovered or is partitioned from its peers. Let it reply. */
    bool failed = from->fenced || from->suspect || (from->failed && !from->reachable);
    /* A primary may resume and finish the requests in flight, so they wait until it has a successor. */
    bool abandoned = from->fenced || (failed && !node->serves_slots);
    if (abandoned && !node->abandoned) kw_link_pool_close_node(node, replaced);
    node->failed = failed;
    node->abandoned = abandoned;
    node->role.id = kw_seal_wire_node(from->id);
    node->role.is_replica = !from->primary;
    node->role.has_peers = from->has_peers;
    node->role.shard_rank = 0;
    if (from->leaving && !node->leaving) node->role.leaving_us = kw_worker_now_us(node->worker);
    node->leaving = from->leaving;
    if (node->leaving) node->worker->routes.leaving = node;
    node->imports = from->primary && from->has_open_slots && from->reachable && !failed;
}

static void mark_replicas(const struct kw_topology *topology, unsigned index, struct kw_node **by_index) {
    struct kw_node *node = by_index[index];
    unsigned count = topology->nodes[index].replica_count;
    if (count) node->replicas = kw_realloc(node->replicas, count * sizeof(*node->replicas));
    for (unsigned nth = 0; nth < count; nth++) {
        int at = kw_topology_replica(topology, index, nth);
        if (at < 0) continue;
        node->replicas[node->replica_count++] = by_index[at];
        /* Redis Cluster's own failover ignores the in-sync set. */
        enum kw_sync sync = topology->failover_disabled ? topology->nodes[at].sync : KW_SYNC_UNKNOWN;
        if (sync == KW_SYNC_OUT && by_index[at]->sync != sync)
            by_index[at]->role.left_us = kw_worker_now_us(node->worker);
        by_index[at]->sync = sync;
        by_index[at]->role.primary = node;
    }
}

/* Ranks the nodes that share an address. A fence must hold, whichever of them is really there. */
static int rank_of(const struct kw_topo_node *node) {
    return 4 * (node->fenced || node->suspect) + 2 * node->reachable + (node->slot_count > 0);
}

/*
 * A worker has one kw_node per address. The topology lists several nodes there if one has taken over the address of
 * another that is down or has moved, so only one of them describes the kw_node.
 */
static void mark_nodes(struct kw_worker *worker, const struct kw_topology *topology, struct kw_node **by_index) {
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        node->in_topology = node->serves_slots = node->imports = false;
        node->replica_count = 0;
        node->role.primary = NULL;
    }
    worker->routes.leaving = NULL;
    for (unsigned i = 0; i < topology->node_count; i++)
        by_index[i] = kw_node_get(worker, topology->nodes[i].host, topology->nodes[i].port);
    unsigned *chosen = kw_calloc(worker->routes.node_table_size, sizeof(*chosen)); /* by kw_node.index */
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *from = &topology->nodes[i];
        struct kw_node *node = by_index[i];
        if (!node->in_topology || rank_of(from) > rank_of(&topology->nodes[chosen[node->index]]))
            chosen[node->index] = i;
        node->in_topology = true;
        node->serves_slots |= from->primary && from->slot_count > 0;
    }
    uint16_t shard_count = 0;
    for (unsigned i = 0; i < topology->node_count; i++) {
        if (chosen[by_index[i]->index] != i) continue;
        mark_node(by_index[i], &topology->nodes[i]);
        mark_replicas(topology, i, by_index);
        if (by_index[i]->serves_slots) by_index[i]->role.shard_rank = shard_count++;
    }
    kw_free(chosen);
}

/* Returns true if a planned failover took the slot from `previous`. One topology can show both that and its end. */
static bool was_leaving(const struct kw_node *previous, const struct kw_topology *old, unsigned slot) {
    return previous->leaving || (old->owner[slot] >= 0 && old->nodes[old->owner[slot]].leaving);
}

/* Detects failovers: a primary has lost all its slots to a node that had none. See node_of(). */
static void mark_successors(struct kw_worker *worker, const struct kw_topology *old, const struct kw_topology *topology,
                            struct kw_node **by_index) {
    int before = -1, now = -1;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (old->owner[slot] == before && topology->owner[slot] == now) continue;
        before = old->owner[slot];
        now = topology->owner[slot];
        if (before < 0 || now < 0 || strcmp(old->nodes[before].addr, topology->nodes[now].addr) == 0) continue;
        struct kw_node *node = kw_node_find(worker, old->nodes[before].addr, strlen(old->nodes[before].addr));
        int was = kw_topology_find_addr(old, topology->nodes[now].host, topology->nodes[now].port);
        bool served = was >= 0 && old->nodes[was].slot_count > 0;
        if (!node || node->serves_slots || node->successor || served) continue;
        node->successor = by_index[now];
        /* The fence lasts only milliseconds, so this proxy may have missed it. A leaving node is only slow. */
        if (!old->nodes[before].reachable && !was_leaving(node, old, slot)) kw_link_pool_close_node(node, replaced);
    }
}

/* Updates the nodes' histories. Call it while worker->routes still has the previous owners. */
static void mark_histories(struct kw_worker *worker, const struct kw_topology *old, const struct kw_topology *topology,
                           struct kw_node **by_index) {
    for (unsigned slot = 0; old && slot < KW_SLOT_COUNT; slot++) {
        struct kw_node *previous = kw_worker_owner(worker, slot);
        if (topology->owner[slot] < 0 || by_index[topology->owner[slot]] == previous) continue;
        bool planned = previous && !previous->failed && was_leaving(previous, old, slot);
        kw_node_history_on_new_owner(by_index[topology->owner[slot]], previous, planned);
        if (previous && !(old->owner[slot] >= 0 && old->nodes[old->owner[slot]].fenced))
            kw_features.handed_over(previous, by_index[topology->owner[slot]], slot);
    }
    for (unsigned i = 0; i < topology->node_count; i++)
        kw_node_history_on_role(by_index[i], topology->nodes[i].primary || by_index[i]->serves_slots,
                                topology->nodes[i].config_epoch);
}

/* Resets the migrating slots to those in the topology. */
static void reset_open_slots(struct kw_worker *worker) {
    if (worker->topology)
        memcpy(worker->routes.open_slots, worker->topology->open_slots, sizeof(worker->routes.open_slots));
    worker->routes.any_open = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(worker->routes.open_slots); i++)
        worker->routes.any_open |= worker->routes.open_slots[i] != 0;
}

/* A slot without an owner is more likely to be in a failover, so such a topology does not count. */
static void count_shards(struct kw_routes *routes, const struct kw_topology *topology) {
    if (topology->owned_slots < KW_SLOT_COUNT) return;
    if (topology->primary_count < routes->shard_count) routes->shard_drained_us = routes->topology_us;
    routes->shard_count = topology->primary_count;
}

void kw_routing_table_set_topology(struct kw_worker *worker, struct kw_topology *topology) {
    struct kw_topology *old = worker->topology;
    worker->topology = kw_topology_ref(topology);
    worker->routes.topology_us = kw_worker_now_us(worker);
    struct kw_node **by_index = kw_calloc(topology->node_count ? topology->node_count : 1, sizeof(*by_index));
    mark_nodes(worker, topology, by_index);
    if (old) mark_successors(worker, old, topology, by_index);
    mark_histories(worker, old, topology, by_index);
    kw_topology_unref(old);
    bool moved = false;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int at = topology->owner[slot];
        uint16_t owner = at >= 0 ? by_index[at]->index : 0;
        moved |= worker->routes.owner[slot] && worker->routes.owner[slot] != owner;
        if (worker->routes.owner[slot] != owner) worker->routes.keys_moved_us = worker->routes.topology_us;
        worker->routes.owner[slot] = owner;
    }
    count_shards(&worker->routes, topology);
    if (moved) kw_features.slots_moved(worker);
    int home = 0;
    while (home < KW_SLOT_COUNT && !worker->routes.owner[home]) home++;
    worker->routes.home_slot = home < KW_SLOT_COUNT ? home : -1;
    reset_open_slots(worker);
    worker->routes.seq++;
    kw_free(by_index);
    kw_features.topology_changed(worker);
    kw_node_sweep(worker);
    /* Parked requests may have a new node now, so skip their backoff. */
    kw_order_queue_retry_all(worker);
}

void kw_routing_table_on_moved(struct kw_worker *worker, unsigned slot, struct kw_node *node) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    struct kw_node *previous = kw_worker_owner(worker, slot);
    if (previous == node) return;
    kw_node_history_on_new_owner(node, previous, previous && previous->leaving && !previous->failed);
    if (previous) kw_features.handed_over(previous, node, slot);
    worker->routes.owner[slot] = node->index;
    worker->routes.keys_moved_us = kw_worker_now_us(worker);
    kw_features.slots_moved(worker);
    worker->routes.seq++;
}

bool kw_routing_table_may_migrate(const struct kw_worker *worker) {
    return worker->routes.any_open || worker->server->moves.migration_id;
}

void kw_routing_table_expire_open(struct kw_worker *worker) {
    if (!worker->routes.open_until_us || kw_worker_now_us(worker) < worker->routes.open_until_us) return;
    worker->routes.open_until_us = 0;
    reset_open_slots(worker);
}
