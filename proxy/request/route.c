/* Chooses the node and the link for each request, and maintains the worker's slot map. */
#include "proxy/request/route.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable.h"
#include "proxy/request/script_errors.h"
#include "proxy/request/send.h"
#include "proxy/settings.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/upstream.h"

/* ---- Round-trip times */

/*
 * For `read-from nearest`, a node's round-trip time is the minimum of its last few PINGs. Each worker pings once per
 * second, so a node that was slow or down is picked up again. A lost PING needs no timeout, because the samples simply
 * go stale. Client commands are not measured, because their duration does not reflect distance.
 */

enum { PING_INTERVAL_US = 1000 * 1000, STALE_US = 3 * PING_INTERVAL_US, PINGS_PER_TIMEOUT = 4 };

static void on_pong(struct kw_link *link, struct kw_request *req, const char *text KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_rtt *rtt = &link->node->rtt;
    rtt->last_reply_us = kw_worker_now_us(link->worker);
    uint64_t spent_us = rtt->last_reply_us - req->sent_us;
    rtt->us[rtt->next] = spent_us == 0 ? 1 : spent_us > UINT32_MAX ? UINT32_MAX : (uint32_t)spent_us;
    rtt->next = (rtt->next + 1) % KW_RTT_KEPT;
}

static void send_ping(struct kw_node *node, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_pong};
    node->rtt.next_ping_us = now_us + PING_INTERVAL_US;
    struct kw_link *link = kw_link_pick(node, node->serves_slots ? KW_LINK_SHARED : KW_LINK_REPLICA, 0);
    /* A failure only skips one sample. */
    if (link) (void)kw_link_send_command(link, &handler, "PING");
}

void kw_rtt_tick(struct kw_worker *worker) {
    if (kw_server_limits(worker->server)->read_from != KW_READ_NEAREST || worker->draining) return;
    uint64_t now_us = kw_worker_now_us(worker);
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        bool candidate = node->in_topology && !node->failed && (!node->serves_slots || node->replica_count > 0);
        if (candidate && now_us >= node->rtt.next_ping_us) send_ping(node, now_us);
    }
}

void kw_rtt_extend_timeouts(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    const struct kw_request *head = link->head;
    if (!head || !head->pipeline || !kw_request_may_suspend(head)) return;
    if (link->resumed_us < link->node->rtt.last_reply_us) link->resumed_us = link->node->rtt.last_reply_us;
    if (kw_link_stalled_us(link, now_us) >= timeout_us / PINGS_PER_TIMEOUT) send_ping(link->node, now_us);
    for (struct kw_request *req = head->active_next; req; req = req->active_next) {
        if (req->state == KW_REQ_PARKED && req->start_us < link->resumed_us) req->start_us = link->resumed_us;
    }
}

/* Sets *us to the node's round-trip time. Returns false if it has not replied recently. */
static bool get_rtt(const struct kw_node *node, uint64_t *us) {
    const struct kw_rtt *rtt = &node->rtt;
    if (!rtt->last_reply_us || kw_worker_now_us(node->worker) - rtt->last_reply_us > STALE_US) return false;
    *us = UINT64_MAX;
    for (unsigned i = 0; i < KW_RTT_KEPT; i++) {
        if (rtt->us[i] && rtt->us[i] < *us) *us = rtt->us[i];
    }
    return true;
}

/* ---- Reads from replicas */

/* Picks a replica round-robin or by round-trip time, and falls back to the primary where `read-from` allows it. */

/* A node that refused a connection is usable again once its backoff expires. */
static bool usable(const struct kw_node *node) {
    return !node->failed && (node->failures == 0 || kw_worker_now_us(node->worker) >= node->connect_not_before_us);
}

/* Returns the nearest replica, or NULL if none is known to be nearer than the primary. */
static struct kw_node *pick_nearest(struct kw_node *primary) {
    struct kw_node *best = NULL;
    uint64_t best_us = UINT64_MAX, us;
    if (usable(primary) && get_rtt(primary, &us)) best_us = us;
    for (unsigned i = 0; i < primary->replica_count; i++) {
        struct kw_node *node = primary->replicas[i];
        if (!usable(node) || !get_rtt(node, &us) || us >= best_us) continue;
        best = node;
        best_us = us;
    }
    return best;
}

/*
 * Returns a usable replica, or NULL. Selection is round-robin, except that HSCAN and similar commands choose by slot,
 * on every proxy, because their cursor is valid in only one process.
 */
static struct kw_node *pick_replica(struct kw_node *primary, int read_from, const struct kw_request *req) {
    KW_ASSERT(req->flags & KW_REQF_READONLY && req->slot >= 0);
    bool sticky = req->flags & KW_REQF_RUN;
    if (read_from == KW_READ_NEAREST && !sticky) return pick_nearest(primary);
    for (unsigned i = 0; i < primary->replica_count; i++) {
        unsigned at = ((sticky ? (unsigned)req->slot : primary->next_replica) + i) % primary->replica_count;
        struct kw_node *node = primary->replicas[at];
        if (!usable(node)) continue;
        if (!sticky) primary->next_replica = at + 1;
        return node;
    }
    return NULL;
}

static void on_families(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    bool has_them = text[0] == '*' && text[1] == '3';
    /* Without the module, no key has moved. */
    if (has_them || kw_starts_with(text, len, "-ERR unknown command")) link->families_serial = link->families_asked;
    link->families_asked = 0;
}

/*
 * Returns true if the replica is known to have the worker's key families, and otherwise asks it. They follow the moved
 * keys in the replication stream. A replica that lacks them would report those keys as missing.
 */
static bool has_families(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_families};
    uint64_t serial = link->worker->keyspace.families_serial;
    if (link->families_serial >= serial) return true;
    if (!link->families_asked &&
        kw_link_send_command(link, &handler, "KW.FAMILIES %llu", (unsigned long long)serial - 1) == 0)
        link->families_asked = serial;
    return false;
}

/* Returns true if a replica may serve the request. A read that a replica has rejected goes to the primary. */
static inline bool replica_may_read(const struct kw_worker *worker, const struct kw_request *req) {
    return KW_UNLIKELY(kw_server_limits(worker->server)->read_from != KW_READ_PRIMARY) && !req->target &&
           (req->flags & KW_REQF_READONLY) && req->slot >= 0 && req->attempts == 0;
}

/* Returns a link to one of the primary's replicas, or to the primary itself. Returns NULL if the read must wait. */
static struct kw_link *replica_read_link(struct kw_node *primary, const struct kw_request *req) {
    int read_from = kw_server_limits(primary->worker->server)->read_from;
    struct kw_node *replica = pick_replica(primary, read_from, req);
    struct kw_link *link = replica ? kw_link_for(replica, req, KW_LINK_REPLICA, KW_LINK_REPLICA3) : NULL;
    if (link ? has_families(link) : read_from == KW_READ_REPLICA && primary->replica_count > 0) return link;
    return kw_link_for(primary, req, KW_LINK_SHARED, KW_LINK_SHARED3);
}

/* ---- Choosing a link: first the node, then the kind of link that the request needs */

/* Returns the first responsive primary, otherwise one that has not failed, preferably a connected one. */
static struct kw_node *any_primary(struct kw_worker *worker) {
    struct kw_node *found = NULL;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (!node->serves_slots || node->failed) continue;
        if (kw_node_is_responsive(node)) return node;
        if (!found || (found->failures > 0 && node->failures == 0)) found = node;
    }
    return found;
}

bool kw_route_is_untested(struct kw_worker *worker) {
    const struct kw_node *node = any_primary(worker);
    return node && kw_node_is_idle(node) && kw_node_is_responsive(node);
}

/* A client's requests without a slot stay in order, because each follows the previous one while that is in flight. */
static KW_NOINLINE struct kw_node *keyless_node(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_request *previous = req->active_prev;
    while (previous && previous->slot >= 0) previous = previous->active_prev;
    bool follows = previous && !previous->target && previous->state == KW_REQ_INFLIGHT && previous->link->node;
    return follows ? previous->link->node : any_primary(worker);
}

static KW_INLINE struct kw_node *node_of(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_node *node = req->target;
    if (KW_LIKELY(!node)) {
        node = KW_LIKELY(req->slot >= 0) ? kw_worker_owner(worker, (unsigned)req->slot) : keyless_node(worker, req);
    } else if (req->flags & KW_REQF_SHARD) {
        /* A request for a shard follows it to its new primary. */
        while (node->successor) node = node->successor;
    }
    /* A frozen node still accepts connections, but requests would hang there. Wait for its successor. */
    return node && node->failed ? NULL : node;
}

static KW_INLINE bool must_wait(struct kw_node *node, const struct kw_request *req) {
    return KW_UNLIKELY(node->busy.since_us) && !kw_node_busy_may_send(node, req);
}

struct kw_node *kw_route_node(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_node *node = node_of(worker, req);
    return node && must_wait(node, req) ? NULL : node;
}

bool kw_route_reply_outage(struct kw_worker *worker, struct kw_request *req) {
    struct kw_str error = {0};
    const struct kw_node *node = node_of(worker, req);
    bool is_down = kw_node_outage_explain(worker, node ? node : kw_request_node(worker, req), req->slot, &error);
    if (is_down) kw_request_reply_text(worker, req, error.data, error.len);
    kw_str_deinit(&error);
    return is_down;
}

/* A read uses a durable link only after a durable write of the same client. */
static struct kw_link *durable_link(struct kw_node *node, const struct kw_request *req, struct kw_link *prefer) {
    struct kw_link *link = prefer;
    if (!prefer || prefer->node != node || kw_link_is_closing(prefer) || !kw_link_is_durable(prefer)) {
        link = kw_link_for(node, req, KW_LINK_DURABLE, KW_LINK_DURABLE3);
    }
    return link && req->flags & KW_REQF_DURABLE && kw_confirm_is_stuck(link, req->replicas) ? NULL : link;
}

/* The slow path, for requests that cannot use just any shared or replica link. */
static KW_NOINLINE struct kw_link *special_link(struct kw_node *node, const struct kw_request *req,
                                                struct kw_link *prefer) {
    if (req->flags & KW_REQF_DURABLE && !kw_durable_may_send(req, node)) return NULL;
    if (req->flags & KW_REQF_FCALL && !kw_functions_ready(node)) return NULL;
    if (req->flags & KW_REQF_PUBLISH && !kw_features.may_publish(node->worker, req)) return NULL;
    if (req->flags & KW_REQF_ADMIN) {
        return kw_link_for(node, req, KW_LINK_ADMIN, KW_LINK_ADMIN3);
    }
    struct kw_link *link;
    if (req->pipeline->tracking && kw_features.tracking_route(req, node, &link)) return link;
    if (req->flags & KW_REQF_DURABLE || (prefer && kw_link_is_durable(prefer))) return durable_link(node, req, prefer);
    return prefer && prefer->node == node && !kw_link_is_closing(prefer) && !prefer->owner
               ? prefer
               : kw_link_for(node, req, KW_LINK_SHARED, KW_LINK_SHARED3);
}

KW_INLINE struct kw_link *kw_route_link(struct kw_worker *worker, const struct kw_request *req,
                                        struct kw_link *prefer) {
    struct kw_node *node = node_of(worker, req);
    if (KW_UNLIKELY(!node)) return NULL;
    if (must_wait(node, req) && !replica_may_read(worker, req)) return NULL;
    const uint32_t special = KW_REQF_ADMIN | KW_REQF_DURABLE | KW_REQF_FCALL | KW_REQF_PUBLISH;
    if (KW_UNLIKELY(req->flags & special || req->pipeline->tracking || prefer)) {
        return special_link(node, req, prefer);
    }
    return replica_may_read(worker, req) ? replica_read_link(node, req)
                                         : kw_link_for(node, req, KW_LINK_SHARED, KW_LINK_SHARED3);
}

/* ---- The slot map */

/* Updates a worker's routing table and nodes from a topology or redirect, then retries the parked requests. */

enum { OPEN_MARK_US = 3 * 1000 * 1000 };

static const char replaced[] = "the node has failed and is being replaced";

static void mark_node(struct kw_node *node, const struct kw_topo_node *from) {
    kw_node_set_name(node, from->name);
    if (node->serves_slots) {
        node->successor = NULL;
        node->redirected_us = 0;
    } else if (from->has_open_slots) {
        node->redirected_us = kw_worker_now_us(node->worker); /* it may have keys that were written elsewhere */
    }
    /* Reset the backoff, so that a promoted or recovered node is contacted immediately. */
    if (node->serves_slots || from->reachable) node->connect_not_before_us = 0;
    if (from->reachable) node->failures = 0;
    /* A failed node that the proxy can reach has just recovered or is partitioned from its peers. Let it reply. */
    bool failed = from->fenced || from->suspect || (from->failed && !from->reachable);
    /* A primary may resume and finish the requests in flight, so they wait until it has a successor. */
    bool abandoned = from->fenced || (failed && !node->serves_slots);
    if (abandoned && !node->abandoned) kw_node_close_links(node, replaced);
    node->failed = failed;
    node->abandoned = abandoned;
    node->leaving = from->leaving;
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
        by_index[at]->sync = topology->failover_disabled ? topology->nodes[at].sync : KW_SYNC_UNKNOWN;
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
    }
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
    for (unsigned i = 0; i < topology->node_count; i++) {
        if (chosen[by_index[i]->index] != i) continue;
        mark_node(by_index[i], &topology->nodes[i]);
        mark_replicas(topology, i, by_index);
    }
    kw_free(chosen);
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
        /* The fence lasts only milliseconds, so this proxy may have missed it. */
        if (!old->nodes[before].reachable) kw_node_close_links(node, replaced);
    }
}

/* Updates the nodes' histories. Call it while worker->routes still has the previous owners. */
static void mark_histories(struct kw_worker *worker, const struct kw_topology *old, const struct kw_topology *topology,
                           struct kw_node **by_index) {
    for (unsigned slot = 0; old && slot < KW_SLOT_COUNT; slot++) {
        struct kw_node *previous = kw_worker_owner(worker, slot);
        if (topology->owner[slot] < 0 || by_index[topology->owner[slot]] == previous) continue;
        /* One topology can show both the new primary and the end of the failover. */
        bool was_leaving = old->owner[slot] >= 0 && old->nodes[old->owner[slot]].leaving;
        bool planned = previous && !previous->failed && (previous->leaving || was_leaving);
        kw_node_history_on_new_owner(by_index[topology->owner[slot]], previous, planned);
        if (previous && !(old->owner[slot] >= 0 && old->nodes[old->owner[slot]].fenced))
            kw_features.handed_over(previous, by_index[topology->owner[slot]], slot);
    }
    for (unsigned i = 0; i < topology->node_count; i++)
        kw_node_history_on_role(by_index[i], topology->nodes[i].primary || by_index[i]->serves_slots);
}

/* Resets the migrating slots to those in the topology. */
static void reset_open_slots(struct kw_worker *worker) {
    if (worker->topology)
        memcpy(worker->routes.open_slots, worker->topology->open_slots, sizeof(worker->routes.open_slots));
    worker->routes.any_open = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(worker->routes.open_slots); i++)
        worker->routes.any_open |= worker->routes.open_slots[i] != 0;
}

void kw_slots_set_topology(struct kw_worker *worker, struct kw_topology *topology) {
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
        worker->routes.owner[slot] = owner;
    }
    if (moved) kw_features.slots_moved(worker);
    worker->routes.home_slot = -1;
    for (int slot = 0; slot < KW_SLOT_COUNT && worker->routes.home_slot < 0; slot++) {
        if (worker->routes.owner[slot]) worker->routes.home_slot = slot;
    }
    reset_open_slots(worker);
    worker->routes.seq++;
    kw_free(by_index);
    kw_features.topology_changed(worker);
    kw_node_sweep(worker);
    /* Parked requests may have a new node now, so skip their backoff. */
    kw_dispatch_retry_all(worker);
    kw_dispatch_run_passes(worker, KW_RUN_ALL);
}

void kw_slots_moved(struct kw_worker *worker, unsigned slot, struct kw_node *node) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    struct kw_node *previous = kw_worker_owner(worker, slot);
    if (previous == node) return;
    kw_node_history_on_new_owner(node, previous, previous && previous->leaving && !previous->failed);
    if (previous) kw_features.handed_over(previous, node, slot);
    worker->routes.owner[slot] = node->index;
    kw_features.slots_moved(worker);
    worker->routes.seq++;
}

void kw_slots_open(struct kw_worker *worker, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    worker->routes.open_until_us = kw_worker_now_us(worker) + OPEN_MARK_US;
    if (kw_slots_is_open(worker, slot)) return;
    worker->routes.open_slots[slot / 64] |= 1ULL << (slot % 64);
    worker->routes.any_open = true;
}

void kw_slots_expire_open(struct kw_worker *worker) {
    if (!worker->routes.open_until_us || kw_worker_now_us(worker) < worker->routes.open_until_us) return;
    worker->routes.open_until_us = 0;
    reset_open_slots(worker);
}
