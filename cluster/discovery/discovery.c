/*
 * Keeps the topology up to date. Each seed becomes a peer: an address with a control link. The first peers to connect
 * are queried for their views of the cluster. The first merge reveals the other nodes, which also become peers. The
 * topology is published when all have replied, or after a short timeout.
 *
 * After that, a timer starts rounds that poll some peers. When a view or link changes, the views are merged again: 2 ms
 * after the last reply, or 20 ms after the first change if a reply is outstanding. A hint (hint.c) is merged
 * immediately, even before any node has replied.
 *
 * peer.c reduces every node failure to "this peer has no ID". Discovery owns the peers, the seeds and one
 * reference to the published topology. After kw_discovery_close(), they are freed when the last libuv handle closes.
 */
#include "cluster/discovery/discovery.h"

#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/random.h"
#include "cluster/discovery/internal.h"
#include "cluster/topology/topology_internal.h"

enum {
    REFRESH_MS = 1000,
    DEGRADED_MS = 100,       /* round interval while a slot has no working owner */
    SOON_MS = 50,            /* minimum interval between rounds */
    SETTLE_MS = 2,           /* from the last reply to the merge */
    GRACE_MS = 20,           /* from the first change to the merge, while a reply is outstanding */
    FIRST_TOPOLOGY_MS = 150, /* how long the first topology waits for nodes that are still connecting */
    UNLISTED_MS = 10 * 1000, /* how long to keep a peer that is not in the topology */
    VERIFY_ROUNDS = 10,      /* between polls while following the hints, whose source may be cut off from the nodes */
    CONNECTING_MAX = 64,     /* first attempts in progress; a thousand at once would all time out */
};

struct kw_discovery_stats kw_discovery_stats;

static void on_round(uv_timer_t *timer);
static void on_merge(uv_timer_t *timer);

/* Starts a timer from the current time instead of the loop's cached time. */
static void start_timer(uv_timer_t *timer, uv_timer_cb callback, uint64_t delay_ms) {
    uv_update_time(timer->loop);
    uv_timer_start(timer, callback, delay_ms, 0);
}

/* ---- peers ---- */

struct kw_discovery_peer *kw_discovery_find_peer(const struct kw_discovery *d, const char *host, unsigned port) {
    char addr[KW_TOPO_ADDR_SIZE];
    snprintf(addr, sizeof(addr), "%s:%u", host, port);
    struct kw_table_node *entry = kw_table_find(&d->peers_by_addr, addr, strlen(addr));
    return entry ? KW_CONTAINER_OF(entry, struct kw_discovery_peer, entry) : NULL;
}

struct kw_discovery_peer *kw_discovery_add_peer(struct kw_discovery *d, const char *host, unsigned port, bool seed) {
    KW_ASSERT(!d->closing);
    struct kw_discovery_peer *peer = kw_discovery_find_peer(d, host, port);
    if (peer || d->peer_count == KW_ARRAY_LEN(d->peers)) return peer;
    peer = d->peers[d->peer_count++] = kw_discovery_peer_new(d, host, port, seed);
    kw_table_add(&d->peers_by_addr, &peer->entry, peer->addr, strlen(peer->addr));
    return peer;
}

static void remove_peer(struct kw_discovery *d, unsigned index) {
    KW_ASSERT(index < d->peer_count);
    struct kw_discovery_peer *peer = d->peers[index];
    kw_log(KW_LOG_VERBOSE, "Closed the control connection to %s:%u.", peer->host, peer->port);
    d->peers[index] = d->peers[--d->peer_count];
    kw_table_remove(&d->peers_by_addr, &peer->entry);
    kw_discovery_peer_close(peer);
}

static bool any_peer_responds(const struct kw_discovery *d) {
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->id[0]) return true;
    }
    return false;
}

/* Adds the seeds as peers. While no node responds, they are tried in addition to the known nodes. */
static void ensure_seeds(struct kw_discovery *d) {
    for (int i = 0; i < d->seed_count; i++) kw_discovery_add_peer(d, d->seeds[i].host, d->seeds[i].port, true);
}

/* Returns true if the peer is a seed name for a node that is also connected by its own address. */
static bool is_duplicate(const struct kw_discovery *d, const struct kw_discovery_peer *peer) {
    int index = kw_topology_find_id(d->current, peer->id);
    if (index < 0) return false;
    const struct kw_discovery_peer *canonical =
        kw_discovery_find_peer(d, d->current->nodes[index].host, d->current->nodes[index].port);
    return canonical != peer && kw_discovery_peer_is(canonical, d->current->nodes[index].id);
}

/* Adds peers for the topology's nodes, some at a time. Returns true if all peers have replied or failed. */
static bool connect_nodes(struct kw_discovery *d, const struct kw_topology *topo) {
    unsigned connecting = 0;
    for (unsigned i = 0; i < d->peer_count; i++) {
        connecting += !d->peers[i]->decided;
        d->peers[i]->listed = false;
    }
    for (unsigned i = 0; i < topo->node_count; i++) {
        struct kw_discovery_peer *peer = kw_discovery_find_peer(d, topo->nodes[i].host, topo->nodes[i].port);
        if (!peer && connecting++ < CONNECTING_MAX)
            peer = kw_discovery_add_peer(d, topo->nodes[i].host, topo->nodes[i].port, false);
        if (peer) peer->listed = true;
    }
    return connecting == 0;
}

/* Connects to the nodes of the topology, and removes peers that have not been in it for a while. */
static void sync_peers(struct kw_discovery *d) {
    uint64_t now = kw_clock_ms();
    bool keeps_seeds = !any_peer_responds(d);

    (void)connect_nodes(d, d->current);
    for (unsigned i = 0; i < d->peer_count;) {
        struct kw_discovery_peer *peer = d->peers[i];
        if (peer->listed) {
            peer->unlisted_since_ms = 0;
        } else if (peer->unlisted_since_ms == 0) {
            peer->unlisted_since_ms = now;
        }
        bool stale = !peer->listed && now - peer->unlisted_since_ms > UNLISTED_MS && !(peer->seed && keeps_seeds);
        if (stale || (!peer->listed && is_duplicate(d, peer))) {
            remove_peer(d, i);
        } else {
            i++;
        }
    }
}

/* ---- sampling ---- */

/*
 * Chooses the nodes to poll and the views to keep. A view lists every node, so polling all of them is quadratic.
 *
 * Gossip makes the views nearly identical, so a large cluster is sampled: each round polls SAMPLE nodes in rotation,
 * and only the latest views are merged. But a node is the only authority on its own role, address and open slots, and
 * only it can deny a stale claim. So a node is "disputed" while any view describes it differently than the topology
 * does. Disputed nodes go first in a round, and their views are kept until the others agree. A new view that disputes a
 * node also polls it at once, so that the next merge has both sides.
 */

enum {
    SAMPLE = 4,       /* polls per full round; as many again may follow up on new disputes */
    RECENT_VIEWS = 8, /* the latest views are kept; a cluster with no more nodes is polled entirely */
    EXTRA_VIEWS = 8,  /* older views that are kept because their nodes are disputed or not members */
    REPEAT_MS = 750,  /* between polls of a preferred node, because every proxy prefers the same one */
    CURRENT_MS = 40,  /* a view that was requested this recently is not requested again for a dispute */
};

static bool can_poll(const struct kw_discovery_peer *peer) {
    return peer->identified && !peer->ignored;
}

/* Returns the peer's index in the topology, or -1. */
static int index_of(const struct kw_discovery_peer *peer) {
    return peer->id[0] && peer->d->current ? kw_topology_find_id(peer->d->current, peer->id) : -1;
}

/* Returns false for a node that is new, was reset or forgotten, or belongs to another cluster. */
static bool is_member(const struct kw_discovery_peer *peer) {
    int index = index_of(peer);
    return index >= 0 && peer->d->current->nodes[index].reachable;
}

bool kw_discovery_is_sampled(const struct kw_discovery *d) {
    unsigned count = 0;
    for (unsigned i = 0; i < d->peer_count && count <= RECENT_VIEWS; i++) count += can_poll(d->peers[i]);
    return count > RECENT_VIEWS;
}

/* Returns the wanted or disputed peer that has waited longest, or NULL. */
static struct kw_discovery_peer *next_preferred(const struct kw_discovery *d, uint64_t now) {
    struct kw_discovery_peer *best = NULL;
    for (unsigned i = 0; i < d->peer_count; i++) {
        struct kw_discovery_peer *peer = d->peers[(d->cursor + i) % d->peer_count];
        if (!(peer->wanted || peer->disputed) || !can_poll(peer) || peer->polling) continue;
        if (peer->polled_ms && peer->polled_ms + REPEAT_MS > now) continue;
        if (!best || peer->polled_ms < best->polled_ms) best = peer;
    }
    return best;
}

/* Polls the peers of the round that has just begun. Unless the round is `full`, a sample is a single peer. */
static void poll_round(struct kw_discovery *d, bool full) {
    unsigned sample = full ? SAMPLE : 1, left = kw_discovery_is_sampled(d) ? sample : d->peer_count;
    unsigned rotating = full ? 1 : 0; /* polls that the preferred peers cannot take */
    struct kw_discovery_peer *peer;
    d->follow_ups = SAMPLE;
    while (left > rotating && (peer = next_preferred(d, d->round_began_ms)) && kw_discovery_peer_poll(peer)) left--;
    for (unsigned i = 0; left > 0 && i < d->peer_count; i++)
        left -= kw_discovery_peer_poll(d->peers[d->cursor++ % d->peer_count]);
}

void kw_discovery_follow_up(struct kw_discovery_peer *from) {
    struct kw_discovery *d = from->d;
    if (index_of(from) < 0) return;
    bool disputed[KW_TOPO_NODES_MAX] = {0};
    bool agrees = kw_topology_view_compare(from->view, d->current, disputed);
    uint64_t now = kw_clock_ms();
    for (unsigned i = 0; !agrees && i < d->peer_count; i++) {
        struct kw_discovery_peer *peer = d->peers[i];
        int index = index_of(peer);
        if (index < 0 || !disputed[index]) continue;
        peer->disputed = true;
        if (d->follow_ups > 0 && peer != from && peer->polled_ms + CURRENT_MS <= now)
            d->follow_ups -= kw_discovery_peer_poll(peer);
    }
}

static int compare_newest_first(const void *a, const void *b) {
    uint64_t first = (*(struct kw_discovery_peer *const *)a)->viewed_us;
    uint64_t second = (*(struct kw_discovery_peer *const *)b)->viewed_us;
    return (first < second) - (first > second);
}

/* Frees the views that are no longer in the sample. Call this before a merge. */
static void prune_views(struct kw_discovery *d) {
    struct kw_discovery_peer *held[KW_ARRAY_LEN(d->peers)];
    unsigned count = 0, recent = 0, extra = 0;
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->view) held[count++] = d->peers[i];
    }
    qsort((void *)held, count, sizeof(struct kw_discovery_peer *), compare_newest_first);
    for (unsigned i = 0; i < count; i++) {
        bool member = is_member(held[i]); /* strangers must not displace the views that identify the cluster */
        if (member && recent++ < RECENT_VIEWS) continue;
        if ((held[i]->disputed || !member) && extra++ < EXTRA_VIEWS) continue;
        kw_topology_view_free(held[i]->view);
        held[i]->view = NULL;
    }
}

/* Marks the nodes that the views dispute. Returns true if their own nodes leave failover to the metadata service. */
static bool review_views(const struct kw_discovery *d, bool *disputed) {
    const struct kw_discovery_peer *longest = NULL;
    bool managed = true, same_length = true;
    for (unsigned i = 0; i < d->peer_count; i++) {
        const struct kw_discovery_peer *peer = d->peers[i];
        const struct kw_topology_view *view = peer->view;
        int index = view ? index_of(peer) : -1;
        if (index < 0) continue;
        if (!is_member(peer)) {
            disputed[index] = true;
            continue;
        }
        (void)kw_topology_view_compare(view, d->current, disputed);
        managed &= view->nodes[view->self].nofailover;
        same_length &= !longest || view->node_count == longest->view->node_count;
        if (!longest || view->node_count > longest->view->node_count) longest = peer;
    }
    KW_ASSERT(same_length || index_of(longest) >= 0);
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

/* Recomputes the disputes. Call this after a merge, with a current topology. */
static void review_disputes(struct kw_discovery *d) {
    const struct kw_topology *topo = d->current;
    bool disputed[KW_TOPO_NODES_MAX] = {0};
    d->hint_agrees = d->hint && kw_topology_view_compare(d->hint, topo, disputed);
    d->settled = review_views(d, disputed);
    for (unsigned i = 0; i < d->peer_count; i++) {
        int index = index_of(d->peers[i]);
        d->settled &= index < 0 || !disputed[index]; /* polling cannot settle a dispute about a dead node */
        d->peers[i]->disputed = index >= 0 && (disputed[index] || may_change_soon(topo, &topo->nodes[index]));
    }
}

/* ---- rounds ---- */

static bool is_degraded(const struct kw_discovery *d) {
    return !d->current || kw_topology_is_degraded(d->current);
}

static void schedule_round(struct kw_discovery *d) {
    unsigned period = d->opts.refresh_ms;
    if (is_degraded(d) && period > DEGRADED_MS) period = DEGRADED_MS;
    if (d->soon && period > SOON_MS) period = SOON_MS;
    uint64_t due = d->round_began_ms + period, now = kw_clock_ms();
    if (d->checked_ms + d->opts.refresh_ms < due) due = d->checked_ms + d->opts.refresh_ms;
    start_timer(&d->round_timer, on_round, due > now ? due - now : 0);
}

/* Returns true if the next change is expected to arrive as a hint, so polling is unnecessary. */
static bool is_following(const struct kw_discovery *d) {
    if (!d->opts.follows_hints || d->hint_is_stale || !d->hint_agrees || !d->settled || is_degraded(d)) return false;
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->wanted && d->peers[i]->identified) return false;
    }
    return true;
}

/*
 * The nodes reply at different times. During a handover, the target's earlier view and the source's later one each give
 * the slots to the other node. A loss of slots is therefore logged only if it lasts.
 */
static void log_owners(struct kw_discovery *d) {
    enum { UNOWNED_GRACE_MS = 2000 };
    if (d->logged == d->current) return;

    bool has_lost_slots = d->logged && d->current->owned_slots < d->logged->owned_slots;
    if (has_lost_slots && !d->unowned_ms) d->unowned_ms = kw_clock_ms();
    if (has_lost_slots && kw_clock_ms() - d->unowned_ms < UNOWNED_GRACE_MS) return;

    if (d->logged) kw_topology_log_moves(d->logged, d->current);
    kw_topology_unref(d->logged);
    d->logged = kw_topology_ref(d->current);
    d->unowned_ms = 0;
}

static void on_round(uv_timer_t *timer) {
    struct kw_discovery *d = timer->data;
    uint64_t now = kw_clock_ms();
    bool polls = d->soon || !is_following(d) || now - d->polled_ms >= (uint64_t)VERIFY_ROUNDS * d->opts.refresh_ms;
    bool checks = now - d->checked_ms + SOON_MS / 2 >= d->opts.refresh_ms; /* the timer may fire early */
    bool full = d->soon || checks; /* a new primary announces itself to all nodes, so one can report a failover */

    log_owners(d);
    d->round++;
    d->round_began_ms = now;
    d->soon = false;
    d->waiting = 0;
    if (!any_peer_responds(d)) ensure_seeds(d);
    if (d->hint && d->current && kw_discovery_hint_is_foreign(d->hint, d->current))
        kw_discovery_hint_add_peers(d->hint, d);
    if (d->current) sync_peers(d);
    if (d->locator) kw_discovery_locator_run(d->locator);
    if (polls) {
        d->polled_ms = now;
        poll_round(d, full);
    }
    if (checks) {
        d->checked_ms = now;
        for (unsigned i = 0; i < d->peer_count; i++) kw_discovery_peer_check(d->peers[i]);
    }
    schedule_round(d);
}

/* ---- the topology ---- */

/* Stores the lowest server version among the nodes, whose features all of them support. */
static void describe_server(const struct kw_discovery *d, struct kw_topology *topo) {
    const struct kw_discovery_peer *lowest = NULL;
    for (unsigned i = 0; i < d->peer_count; i++) {
        const struct kw_discovery_peer *peer = d->peers[i];
        bool member = peer->id[0] && kw_topology_find_id(topo, peer->id) >= 0;
        if (!member || !peer->server_version[0]) continue;
        if (!lowest || strverscmp(peer->server_version, lowest->server_version) < 0) lowest = peer;
    }
    if (!lowest && !d->current) return;
    memcpy(topo->server_name, lowest ? lowest->server_name : d->current->server_name, sizeof(topo->server_name));
    memcpy(topo->server_version, lowest ? lowest->server_version : d->current->server_version,
           sizeof(topo->server_version));
    topo->profile = lowest ? lowest->profile : d->current->profile;
}

/* Marks the nodes that respond as reachable. After a merge, those with a view are skipped: it has judged them. */
static void mark_reachable(const struct kw_discovery *d, struct kw_topology *topo, bool merged) {
    for (unsigned i = 0; i < d->peer_count; i++) {
        int index = merged && d->peers[i]->view ? -1 : kw_topology_find_id(topo, d->peers[i]->id);
        if (index >= 0) topo->nodes[index].reachable = true;
    }
}

/* Returns a copy of the current topology with `reachable` updated. */
static struct kw_topology *copy_current(const struct kw_discovery *d) {
    if (!d->current) return NULL;
    struct kw_topology *topo = kw_topology_clone(d->current);
    for (unsigned i = 0; i < topo->node_count; i++) topo->nodes[i].reachable = false;
    mark_reachable(d, topo, false);
    return topo;
}

static void mark_fenced(const struct kw_discovery *d, struct kw_topology *topo) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        bool named = strcmp(topo->nodes[i].id, d->fenced) == 0;
        topo->nodes[i].fenced = named && d->fence == KW_FENCE_FENCED;
        topo->nodes[i].suspect = named && d->fence == KW_FENCE_SUSPECT;
        topo->nodes[i].leaving = named && d->fence == KW_FENCE_LEAVING;
    }
}

/* Builds a topology from the current views, or returns NULL if there are none. The caller owns the reference. */
static struct kw_topology *build_topology(struct kw_discovery *d) {
    unsigned count = 0;
    const struct kw_topology *current = d->current;
    const struct kw_topology_view *all[1 + KW_ARRAY_LEN(d->peers)] = {0}, **views = all + 1; /* the hint comes first */
    struct kw_topology_view *hint = NULL;
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->view) views[count++] = d->peers[i]->view;
    }
    kw_discovery_stats.views = count;
    if (d->hint) {
        count = (unsigned)kw_discovery_hint_drop_removed(d->hint, views, count);
        /* A different cluster was attached and its nodes respond, so the current topology is obsolete. */
        bool replaced = current && kw_discovery_hint_is_foreign(d->hint, current) &&
                        kw_discovery_hint_is_confirmed(d->hint, views, count);
        if (replaced) current = NULL;
        all[0] = hint = kw_discovery_hint_source(d->hint, d->opts.follows_hints && !d->hint_is_stale, views, count);
    }
    struct kw_topology *topo = kw_topology_merge(hint ? all : views, count + (hint != NULL), current);
    kw_topology_view_free(hint);
    if (topo) mark_reachable(d, topo, true);

    if (topo && topo->owned_slots == 0 && d->current && d->current->owned_slots > 0) {
        /* The only nodes that respond have lost their configuration. Keep the current topology. */
        kw_topology_unref(topo);
        topo = copy_current(d);
    }
    if (!topo) topo = copy_current(d);
    if (!topo) return NULL;
    describe_server(d, topo);
    mark_fenced(d, topo);
    kw_discovery_hint_mark_in_sync(d->hint, topo);
    for (unsigned i = 0; d->hint_is_stale && i < topo->node_count; i++) {
        if (topo->nodes[i].sync == KW_SYNC_OUT) topo->nodes[i].sync = KW_SYNC_UNKNOWN;
    }
    return topo;
}

static void publish(struct kw_discovery *d, struct kw_topology *topo) {
    struct kw_topology *old = d->current;
    topo->version = old ? old->version + 1 : 1;
    d->current = topo;
    kw_topology_log_change(old, topo);
    log_owners(d);
    kw_topology_unref(old);
    if (d->opts.on_topology) d->opts.on_topology(d->opts.ctx, topo);
}

/*
 * Returns true if the first topology can be published. Connects to its nodes and waits briefly for them, so that they
 * are not reported as unreachable.
 */
static bool first_topology_ready(struct kw_discovery *d, const struct kw_topology *topo) {
    uint64_t now = kw_clock_ms();
    if (d->first_view_ms == 0) d->first_view_ms = now;
    if (connect_nodes(d, topo) || now - d->first_view_ms >= FIRST_TOPOLOGY_MS) return true;
    start_timer(&d->merge_timer, on_merge, d->first_view_ms + FIRST_TOPOLOGY_MS - now);
    return false;
}

static void merge_now(struct kw_discovery *d) {
    prune_views(d);
    struct kw_topology *topo = build_topology(d);

    d->dirty = false;
    if (!topo) return;
    if (!d->current && !d->hint && !first_topology_ready(d, topo)) {
        kw_topology_unref(topo);
        return;
    }
    if (d->current && kw_topology_equal(topo, d->current)) {
        kw_topology_unref(topo);
    } else {
        publish(d, topo);
        if (d->closing) return;
    }
    sync_peers(d);
    review_disputes(d);
    d->soon |= d->hint_is_new && !d->hint_agrees;
    d->hint_is_new = false;
    schedule_round(d);
}

static void on_merge(uv_timer_t *timer) {
    struct kw_discovery *d = timer->data;
    uint64_t began_us = kw_clock_thread_us();
    merge_now(d);
    kw_discovery_stats.merges++;
    kw_discovery_stats.merge_cpu_us += kw_clock_thread_us() - began_us;
    void (*done)(void *ctx) = d->fence_done;
    d->fence_done = NULL;
    if (done && !d->closing) done(d->fence_ctx);
}

/* ---- peer events ---- */

void kw_discovery_on_peer_done(struct kw_discovery_peer *peer, bool changed) {
    struct kw_discovery *d = peer->d;
    if (d->closing) return;
    d->dirty = d->dirty || changed || (!d->current && d->first_view_ms != 0);
    uint64_t delay = d->waiting == 0 ? SETTLE_MS : GRACE_MS;
    bool is_due_sooner = uv_is_active((uv_handle_t *)&d->merge_timer) && uv_timer_get_due_in(&d->merge_timer) <= delay;
    if (d->dirty && !is_due_sooner) start_timer(&d->merge_timer, on_merge, delay);
}

/* ---- public functions ---- */

void kw_discovery_print_stats(struct kw_str *out) {
    kw_str_printf(out,
                  "topology_polls:%" PRIu64 "\r\ntopology_poll_bytes:%" PRIu64 "\r\ntopology_merges:%" PRIu64
                  "\r\ntopology_merge_cpu_us:%" PRIu64 "\r\ntopology_views:%" PRIu64 "\r\n",
                  atomic_load(&kw_discovery_stats.polls), atomic_load(&kw_discovery_stats.poll_bytes),
                  atomic_load(&kw_discovery_stats.merges), atomic_load(&kw_discovery_stats.merge_cpu_us),
                  atomic_load(&kw_discovery_stats.views));
}

int kw_discovery_seeds_check(const char *seeds, char *why, size_t why_len) {
    int count = kw_seeds_parse(NULL, seeds, why, why_len);
    return count < 0 ? count : 0;
}

int kw_discovery_new(struct kw_discovery **out, uv_loop_t *loop, const struct kw_discovery_options *opts) {
    char why[160];
    struct kw_seed *seeds = NULL;
    int count = opts->seeds ? kw_seeds_parse(&seeds, opts->seeds, why, sizeof(why)) : 0;
    if (count < 0) {
        kw_log(KW_LOG_WARNING, "Invalid seed nodes: %s", why);
        return count;
    }
    struct kw_discovery *d = kw_calloc(1, sizeof(*d));
    d->loop = loop;
    d->opts = *opts;
    d->locator = opts->names ? kw_discovery_locator_new(d, opts->names) : NULL;
    snprintf(d->own_id, sizeof(d->own_id), "%s", opts->own_id ? opts->own_id : "");
    /* Borrowed only until this function returns. */
    d->opts.seeds = d->opts.names = d->opts.user = d->opts.password = d->opts.own_id = NULL;
    d->seeds = seeds;
    d->seed_count = count;
    d->cursor = (uint16_t)kw_random_u64(); /* spreads the proxies over the nodes */
    if (opts->refresh_ms == 0) d->opts.refresh_ms = REFRESH_MS;
    kw_discovery_set_auth(d, opts->user, opts->password);
    int rc = uv_timer_init(loop, &d->round_timer);
    KW_ASSERT(rc == 0);
    rc = uv_timer_init(loop, &d->merge_timer);
    KW_ASSERT(rc == 0);
    d->round_timer.data = d->merge_timer.data = d;
    d->open_timers = 2;
    *out = d;
    return 0;
}

void kw_discovery_start(struct kw_discovery *d) {
    KW_ASSERT(!d->started && !d->closing);
    d->started = true;
    ensure_seeds(d);
    uv_timer_start(&d->round_timer, on_round, 0, 0);
}

void kw_discovery_refresh_soon(struct kw_discovery *d) {
    if (!d->started || d->closing || d->soon) return;
    d->soon = true;
    schedule_round(d);
}

void kw_discovery_prefer_owner(struct kw_discovery *d, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    if (d->closing) return;
    int owner = d->current ? d->current->owner[slot] : -1;
    struct kw_discovery_peer *peer =
        owner < 0 ? NULL : kw_discovery_find_peer(d, d->current->nodes[owner].host, d->current->nodes[owner].port);
    if (peer && peer->id[0]) peer->wanted = true;
}

void kw_discovery_set_hint(struct kw_discovery *d, struct kw_topology_view *view) {
    KW_ASSERT(!d->closing);
    kw_topology_view_free(d->hint);
    d->hint = view;
    for (unsigned i = 1; view && i < view->node_count; i++)
        KW_ASSERT(strcmp(view->nodes[i - 1].id, view->nodes[i].id) < 0);
    if (view) memset(view->open_slots, 0, sizeof(view->open_slots));
    d->dirty = d->hint_is_new = true;
    start_timer(&d->merge_timer, on_merge, 0);
    if (!d->opts.follows_hints) kw_discovery_refresh_soon(d);
}

void kw_discovery_fence(struct kw_discovery *d, const char *id, enum kw_fence fence, void (*done)(void *ctx),
                        void *ctx) {
    KW_ASSERT(!d->closing);
    snprintf(d->fenced, sizeof(d->fenced), "%s", id ? id : "");
    d->fence = fence;
    d->fence_done = done;
    d->fence_ctx = ctx;
    start_timer(&d->merge_timer, on_merge, 0);
}

void kw_discovery_set_hint_stale(struct kw_discovery *d, bool stale) {
    if (d->closing || d->hint_is_stale == stale) return;
    d->hint_is_stale = stale;
    d->dirty = true;
    start_timer(&d->merge_timer, on_merge, 0);
}

void kw_discovery_set_auth(struct kw_discovery *d, const char *user, const char *password) {
    char *new_user = user && user[0] ? kw_strdup(user) : NULL;
    char *new_password = password && password[0] ? kw_strdup(password) : NULL;
    kw_free((void *)d->auth.user);
    kw_free((void *)d->auth.password);
    d->auth.user = new_user;
    d->auth.password = new_password;
    d->auth.generation++;
}

int kw_discovery_command(struct kw_discovery *d, const struct kw_topo_node *node, kw_control_link_reply_fn *fn,
                         void *ctx, int argc, const char **argv) {
    const struct kw_discovery_peer *peer = d->closing ? NULL : kw_discovery_find_peer(d, node->host, node->port);
    if (!peer || (peer->id[0] && !kw_discovery_peer_is(peer, node->id))) return KW_EUNREACHABLE;
    return kw_control_link_command(peer->link, fn, ctx, argc, argv, NULL);
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_discovery *d = handle->data;
    KW_ASSERT(d->open_timers > 0);
    if (--d->open_timers > 0) return;
    KW_ASSERT(d->peer_count == 0);
    void (*closed)(void *ctx) = d->closed;
    void *ctx = d->closed_ctx;
    kw_topology_unref(d->current);
    kw_topology_unref(d->logged);
    kw_topology_view_free(d->hint);
    kw_free((void *)d->auth.user);
    kw_free((void *)d->auth.password);
    kw_free(d->seeds);
    kw_table_deinit(&d->peers_by_addr);
    kw_free(d);
    if (closed) closed(ctx);
}

void kw_discovery_close(struct kw_discovery *d, void (*closed)(void *ctx), void *ctx) {
    KW_ASSERT(!d->closing);
    d->closing = true;
    d->closed = closed;
    d->closed_ctx = ctx;
    for (unsigned i = 0; i < d->peer_count; i++) kw_discovery_peer_close(d->peers[i]);
    d->peer_count = 0;
    kw_discovery_locator_free(d->locator);
    d->locator = NULL;
    uv_close((uv_handle_t *)&d->round_timer, on_timer_closed);
    uv_close((uv_handle_t *)&d->merge_timer, on_timer_closed);
}

bool kw_discovery_has_unusable_address(const struct kw_discovery *d) {
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->view && d->peers[i]->mixed) return true;
    }
    return false;
}
