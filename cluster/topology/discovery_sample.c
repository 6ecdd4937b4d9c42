/*
 * Chooses the nodes to poll and the views to keep. A view lists every node, so polling all of them is quadratic.
 *
 * Gossip makes the views nearly identical, so a large cluster is sampled: each round polls SAMPLE nodes in rotation,
 * and only the latest views are merged. But a node is the only authority on its own role, address and open slots, and
 * only it can deny a stale claim. So a node is "disputed" while any view describes it differently than the topology
 * does. Disputed nodes go first in a round, and their views are kept until the others agree. A new view that disputes a
 * node also polls it at once, so that the next merge has both sides.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/topology/discovery_internal.h"
#include "cluster/topology/topology_internal.h"

enum {
    SAMPLE = 4,       /* polls per full round; as many again may follow up on new disputes */
    RECENT_VIEWS = 8, /* the latest views are kept; a cluster with no more nodes is polled entirely */
    EXTRA_VIEWS = 8,  /* older views that are kept because their nodes are disputed or not members */
    REPEAT_MS = 750,  /* between polls of a preferred node, because every proxy prefers the same one */
    CURRENT_MS = 40,  /* a view that was requested this recently is not requested again for a dispute */
};

static bool can_poll(const struct kw_disc_peer *peer) {
    return peer->identified && !peer->ignored;
}

/* Returns the peer's index in the topology, or -1. */
static int index_of(const struct kw_disc_peer *peer) {
    return peer->id[0] && peer->d->current ? kw_topology_find_id(peer->d->current, peer->id) : -1;
}

/* Returns false for a node that is new, was reset or forgotten, or belongs to another cluster. */
static bool is_member(const struct kw_disc_peer *peer) {
    int index = index_of(peer);
    return index >= 0 && peer->d->current->nodes[index].reachable;
}

bool kw_disc_is_sampled(const struct kw_discovery *d) {
    unsigned count = 0;
    for (unsigned i = 0; i < d->peer_count && count <= RECENT_VIEWS; i++) count += can_poll(d->peers[i]);
    return count > RECENT_VIEWS;
}

/* ---- polling ---- */

/* Returns the wanted or disputed peer that has waited longest, or NULL. */
static struct kw_disc_peer *next_preferred(const struct kw_discovery *d, uint64_t now) {
    struct kw_disc_peer *best = NULL;
    for (unsigned i = 0; i < d->peer_count; i++) {
        struct kw_disc_peer *peer = d->peers[(d->cursor + i) % d->peer_count];
        if (!(peer->wanted || peer->disputed) || !can_poll(peer) || peer->polling) continue;
        if (peer->polled_ms && peer->polled_ms + REPEAT_MS > now) continue;
        if (!best || peer->polled_ms < best->polled_ms) best = peer;
    }
    return best;
}

void kw_disc_poll_round(struct kw_discovery *d, bool full) {
    unsigned sample = full ? SAMPLE : 1, left = kw_disc_is_sampled(d) ? sample : d->peer_count;
    unsigned rotating = full ? 1 : 0; /* polls that the preferred peers cannot take */
    struct kw_disc_peer *peer;
    d->follow_ups = SAMPLE;
    while (left > rotating && (peer = next_preferred(d, d->round_began_ms)) && kw_disc_peer_poll(peer)) left--;
    for (unsigned i = 0; left > 0 && i < d->peer_count; i++)
        left -= kw_disc_peer_poll(d->peers[d->cursor++ % d->peer_count]);
}

void kw_disc_follow_up(struct kw_disc_peer *from) {
    struct kw_discovery *d = from->d;
    if (index_of(from) < 0) return;
    bool *disputed = kw_calloc(d->current->node_count, sizeof(*disputed));
    bool agrees = kw_topo_view_compare(from->view, d->current, disputed);
    uint64_t now = kw_clock_ms();
    for (unsigned i = 0; !agrees && i < d->peer_count; i++) {
        struct kw_disc_peer *peer = d->peers[i];
        int index = index_of(peer);
        if (index < 0 || !disputed[index]) continue;
        peer->disputed = true;
        if (d->follow_ups > 0 && peer != from && peer->polled_ms + CURRENT_MS <= now)
            d->follow_ups -= kw_disc_peer_poll(peer);
    }
    kw_free(disputed);
}

/* ---- views ---- */

static int compare_newest_first(const void *a, const void *b) {
    uint64_t first = (*(struct kw_disc_peer *const *)a)->viewed_us;
    uint64_t second = (*(struct kw_disc_peer *const *)b)->viewed_us;
    return (first < second) - (first > second);
}

void kw_disc_prune_views(struct kw_discovery *d) {
    struct kw_disc_peer **held = (struct kw_disc_peer **)kw_calloc(d->peer_count + 1, sizeof(struct kw_disc_peer *));
    unsigned count = 0, recent = 0, extra = 0;
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->view) held[count++] = d->peers[i];
    }
    qsort((void *)held, count, sizeof(struct kw_disc_peer *), compare_newest_first);
    for (unsigned i = 0; i < count; i++) {
        bool member = is_member(held[i]); /* strangers must not displace the views that identify the cluster */
        if (member && recent++ < RECENT_VIEWS) continue;
        if ((held[i]->disputed || !member) && extra++ < EXTRA_VIEWS) continue;
        kw_topo_view_free(held[i]->view);
        held[i]->view = NULL;
    }
    kw_free((void *)held);
}

/* Marks the nodes that the views dispute. Returns true if their own nodes leave failover to the metadata service. */
static bool review_views(const struct kw_discovery *d, bool *disputed) {
    const struct kw_disc_peer *longest = NULL;
    bool managed = true, same_length = true;
    for (unsigned i = 0; i < d->peer_count; i++) {
        const struct kw_disc_peer *peer = d->peers[i];
        const struct kw_topo_view *view = peer->view;
        int index = view ? index_of(peer) : -1;
        if (index < 0) continue;
        if (!is_member(peer)) {
            disputed[index] = true;
            continue;
        }
        (void)kw_topo_view_compare(view, d->current, disputed);
        managed &= view->nodes[view->self].nofailover;
        same_length &= !longest || view->node_count == longest->view->node_count;
        if (!longest || view->node_count > longest->view->node_count) longest = peer;
    }
    /* A node that few others know yet, or still, would come and go with the rotation. */
    if (!same_length) disputed[index_of(longest)] = true;
    return managed && longest;
}

/* A primary without slots is about to import some or to become a replica. A failed primary's replica may take over. */
static bool may_change_soon(const struct kw_topology *topo, const struct kw_topo_node *node) {
    if (node->primary) return node->slot_count == 0;
    const struct kw_topo_node *primary = node->primary_index < 0 ? NULL : &topo->nodes[node->primary_index];
    return !primary || primary->fenced || !kw_topo_node_is_up(primary);
}

void kw_disc_review(struct kw_discovery *d) {
    const struct kw_topology *topo = d->current;
    bool *disputed = kw_calloc(topo->node_count + 1, sizeof(*disputed));
    d->hint_agrees = d->hint && kw_disc_hint_compare(d->hint, topo, disputed);
    d->settled = review_views(d, disputed);
    for (unsigned i = 0; i < d->peer_count; i++) {
        int index = index_of(d->peers[i]);
        d->settled &= index < 0 || !disputed[index]; /* polling cannot settle a dispute about a dead node */
        d->peers[i]->disputed = index >= 0 && (disputed[index] || may_change_soon(topo, &topo->nodes[index]));
    }
    kw_free(disputed);
}
