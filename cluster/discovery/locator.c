/*
 * Finds nodes that have returned at a new address, as pods do, and reconnects them with each other.
 *
 * Redis Cluster follows a node that moves only if that node still reaches another one. If all nodes move at once, each
 * keeps dialing addresses that no longer exist. While the topology is incomplete, the locator therefore resolves its
 * names and adds every address as a peer. Nodes are recognized by their IDs. A node that lists another one, or itself,
 * at an address where that node does not respond is sent CLUSTER MEET with the address where it does. Both must be in
 * the topology, so an empty node or one from another cluster is never introduced.
 *
 * Nothing is remembered between runs, so a failed lookup or a lost command is simply repeated.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/discovery/internal.h"
#include "cluster/topology/topology_internal.h"

enum { INTERVAL_MS = 1000 };

/* The resolution of one name. It may outlive the locator. */
struct lookup {
    uv_getaddrinfo_t request;
    struct kw_discovery_locator *locator; /* NULL once the locator is freed */
    int index;                            /* of the name */
};

struct kw_discovery_locator {
    struct kw_discovery *d;               /* borrowed */
    struct kw_seed *names;                /* owned */
    struct lookup *lookups[KW_SEEDS_MAX]; /* for each name, the lookup in progress or NULL */
    int count;
    uint64_t due_ms;
};

/* ---- finding nodes ---- */

static void on_resolved(uv_getaddrinfo_t *request, int status, struct addrinfo *found) {
    struct lookup *lookup = KW_CONTAINER_OF(request, struct lookup, request);
    struct kw_discovery_locator *locator = lookup->locator;
    if (locator) {
        const struct kw_seed *name = &locator->names[lookup->index];
        KW_ASSERT(locator->lookups[lookup->index] == lookup);
        locator->lookups[lookup->index] = NULL;
        if (status != 0) {
            static struct kw_log_limit limit;
            kw_log_limited(&limit, KW_LOG_NOTICE, "Cannot resolve %s in 'cluster-nodes': %s.", name->host,
                           uv_strerror(status));
        }
        for (const struct addrinfo *at = found; at; at = at->ai_next) {
            char host[INET6_ADDRSTRLEN];
            if (uv_ip_name(at->ai_addr, host, sizeof(host)) == 0)
                kw_discovery_add_peer(locator->d, host, name->port, false);
        }
    }
    uv_freeaddrinfo(found);
    kw_free(lookup);
}

static void resolve_names(struct kw_discovery_locator *locator) {
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    for (int i = 0; i < locator->count; i++) {
        if (locator->lookups[i]) continue;
        struct lookup *lookup = kw_malloc(sizeof(*lookup));
        *lookup = (struct lookup){.locator = locator, .index = i};
        const char *host = locator->names[i].host;
        if (uv_getaddrinfo(locator->d->loop, &lookup->request, on_resolved, host, NULL, &hints) == 0) {
            locator->lookups[i] = lookup;
        } else {
            kw_free(lookup);
        }
    }
}

/* Returns true if a view lists a node that is not in the topology, because no view has an address for it. */
static bool lists_unknown_node(const struct kw_topology *topo, const struct kw_topology_view *view) {
    if (kw_topology_find_id(topo, kw_topology_view_self_id(view)) < 0) return false;
    for (unsigned i = 0; i < view->node_count; i++) {
        if (view->nodes[i].host[0] == '\0' && kw_topology_find_id(topo, view->nodes[i].id) < 0) return true;
    }
    return false;
}

static bool is_node_missing(const struct kw_discovery *d) {
    if (!d->current) return true;
    for (unsigned i = 0; i < d->current->node_count; i++) {
        if (!d->current->nodes[i].reachable) return true;
    }
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->view && lists_unknown_node(d->current, d->peers[i]->view)) return true;
    }
    return false;
}

/* ---- introducing nodes ---- */

/* Returns true if the node in `line` is known not to be at the address in it. It responds as `home`. */
static bool is_outdated(const struct kw_discovery *d, const struct kw_topology_view_node *line,
                        const struct kw_discovery_peer *home) {
    if (strcmp(line->host, kw_control_link_address(home->link)) == 0) return false;
    /* A node can have several addresses. */
    const struct kw_discovery_peer *listed = kw_discovery_find_peer(d, line->host, line->port);
    return !listed || (listed->decided && !kw_discovery_peer_is(listed, line->id));
}

/* Introduces `moved` to `peer`, whose view describes it in `line`. */
static void send_meet(const struct kw_discovery_peer *peer, const struct kw_topology_view_node *line,
                      const struct kw_discovery_peer *moved) {
    static struct kw_log_limit limit;
    if (moved->view) line = &moved->view->nodes[moved->view->self];
    if (line->bus_port == 0) return; /* the node is disputed, so its view will arrive */
    char port[16], bus_port[16];
    snprintf(port, sizeof(port), "%u", moved->port);
    snprintf(bus_port, sizeof(bus_port), "%u", line->bus_port);
    const char *argv[] = {"CLUSTER", "MEET", kw_control_link_address(moved->link), port, bus_port};
    kw_log_limited(&limit, KW_LOG_NOTICE, "Node %.8s has moved to %s:%u. Sending CLUSTER MEET to %s:%u.", moved->id,
                   argv[2], moved->port, peer->host, peer->port);
    peer->d->opts.send_meet(peer->d->opts.ctx, peer->link, KW_ARRAY_LEN(argv), argv);
}

static void introduce_nodes(const struct kw_discovery *d) {
    const struct kw_topology *topo = d->current;
    const struct kw_discovery_peer *homes[KW_TOPO_NODES_MAX] = {
        0}; /* by node index: the peer at which the node responds */
    for (unsigned i = 0; i < d->peer_count; i++) {
        const struct kw_discovery_peer *peer = d->peers[i];
        int index = kw_topology_find_id(topo, peer->id);
        if (index >= 0 && (!homes[index] || strcmp(peer->host, topo->nodes[index].host) == 0)) homes[index] = peer;
    }
    for (unsigned i = 0; i < d->current->node_count; i++) {
        for (unsigned j = 0; homes[i] && homes[i]->view && j < homes[i]->view->node_count; j++) {
            const struct kw_topology_view_node *line = &homes[i]->view->nodes[j];
            int index = line->unusable_address ? -1 : kw_topology_find_id(d->current, line->id);
            if (index >= 0 && homes[index] && is_outdated(d, line, homes[index]))
                send_meet(homes[i], line, homes[index]);
        }
    }
}

/* ---- lifecycle ---- */

struct kw_discovery_locator *kw_discovery_locator_new(struct kw_discovery *d, const char *names) {
    char why[160];
    struct kw_discovery_locator *locator = kw_calloc(1, sizeof(*locator));
    locator->d = d;
    locator->count = kw_seeds_parse(&locator->names, names, why, sizeof(why));
    KW_ASSERT(locator->count > 0 && d->opts.send_meet);
    locator->due_ms = kw_clock_ms() + INTERVAL_MS; /* the known addresses get the first chance */
    return locator;
}

void kw_discovery_locator_run(struct kw_discovery_locator *locator) {
    if (kw_clock_ms() < locator->due_ms) return;
    locator->due_ms = kw_clock_ms() + INTERVAL_MS;
    if (is_node_missing(locator->d)) resolve_names(locator);
    if (locator->d->current) introduce_nodes(locator->d);
}

void kw_discovery_locator_free(struct kw_discovery_locator *locator) {
    if (!locator) return;
    for (int i = 0; i < locator->count; i++) {
        if (!locator->lookups[i]) continue;
        locator->lookups[i]->locator = NULL;
        uv_cancel((uv_req_t *)&locator->lookups[i]->request);
    }
    kw_free(locator->names);
    kw_free(locator);
}
