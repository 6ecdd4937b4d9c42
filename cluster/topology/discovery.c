/*
 * Keeps the topology up to date. Each seed becomes a peer: an address with a control link. A peer is queried for its
 * view of the cluster when it connects. The first merge reveals the other nodes, which also become peers. The topology
 * is published when all have replied, or after a short timeout.
 *
 * After that, a timer starts rounds that poll all peers. When a view or link changes, the views are merged again: 2 ms
 * after the last reply, or 20 ms after the first change if a reply is outstanding. A hint (discovery_hint.c) is merged
 * immediately, even before any node has replied.
 *
 * discovery_peer.c reduces every node failure to "this peer has no view". Discovery owns the peers, the seeds and one
 * reference to the published topology. After kw_discovery_close(), they are freed when the last libuv handle closes.
 */
#include "cluster/topology/discovery.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/topology/discovery_internal.h"
#include "cluster/topology/topology_internal.h"

enum {
    REFRESH_MS = 1000,
    DEGRADED_MS = 100,       /* round interval while a slot has no working owner */
    SOON_MS = 50,            /* minimum interval between rounds */
    SETTLE_MS = 2,           /* from the last reply to the merge */
    GRACE_MS = 20,           /* from the first change to the merge, while a reply is outstanding */
    FIRST_TOPOLOGY_MS = 150, /* how long the first topology waits for nodes that are still connecting */
    UNLISTED_MS = 10 * 1000, /* how long to keep a peer that is not in the topology */
    SAMPLE_ABOVE = 64,       /* above this many peers, replicas are polled in rotation */
    SAMPLE_REPLICAS = 16,    /* approximate number of replicas polled per round */
    PEERS_MAX = KW_TOPO_NODES_MAX + KW_SEEDS_MAX,
};

static void on_round(uv_timer_t *timer);
static void on_merge(uv_timer_t *timer);
static void schedule_merge(struct kw_discovery *d);

/* Starts a timer from the current time instead of the loop's cached time. */
static void start_timer(uv_timer_t *timer, uv_timer_cb callback, uint64_t delay_ms) {
    uv_update_time(timer->loop);
    uv_timer_start(timer, callback, delay_ms, 0);
}

/* ---- peers ---- */

struct kw_disc_peer *kw_disc_find_peer(const struct kw_discovery *d, const char *host, unsigned port) {
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->port == port && strcmp(d->peers[i]->host, host) == 0) return d->peers[i];
    }
    return NULL;
}

void kw_disc_add_peer(struct kw_discovery *d, const char *host, unsigned port, bool seed) {
    if (d->peer_count >= PEERS_MAX || kw_disc_find_peer(d, host, port)) return;
    if (d->peer_count == d->peer_cap) {
        d->peer_cap = d->peer_cap ? d->peer_cap * 2 : 16;
        d->peers = kw_realloc((void *)d->peers, d->peer_cap * sizeof(struct kw_disc_peer *));
    }
    d->peers[d->peer_count++] = kw_disc_peer_new(d, host, port, seed);
    d->open_handles++;
}

static void remove_peer(struct kw_discovery *d, unsigned index) {
    struct kw_disc_peer *peer = d->peers[index];
    kw_log(KW_LOG_VERBOSE, "Closed the control connection to %s:%u.", peer->host, peer->port);
    d->peers[index] = d->peers[--d->peer_count];
    kw_disc_peer_close(peer);
}

static unsigned count_views(const struct kw_discovery *d) {
    unsigned views = 0;
    for (unsigned i = 0; i < d->peer_count; i++) views += d->peers[i]->view != NULL;
    return views;
}

/* Adds the seeds as peers. While no node responds, they are tried in addition to the known nodes. */
static void ensure_seeds(struct kw_discovery *d) {
    for (int i = 0; i < d->seed_count; i++) kw_disc_add_peer(d, d->seeds[i].host, d->seeds[i].port, true);
}

/* Adds the hint's nodes as peers. They may not be in the topology. */
static void ensure_hinted(struct kw_discovery *d) {
    const char *host;
    unsigned port;
    for (unsigned i = 0; kw_disc_hint_node(d->hint, i, &host, &port); i++) {
        if (host) kw_disc_add_peer(d, host, port, false);
    }
}

/* Returns true if the peer is a seed name for a node that is also connected by its own address. */
static bool is_duplicate(const struct kw_discovery *d, const struct kw_disc_peer *peer) {
    if (!peer->view) return false;
    int index = kw_topology_find_id(d->current, kw_topo_view_self_id(peer->view));
    if (index < 0) return false;
    const struct kw_disc_peer *canonical =
        kw_disc_find_peer(d, d->current->nodes[index].host, d->current->nodes[index].port);
    return canonical != peer && kw_disc_peer_is(canonical, d->current->nodes[index].id);
}

/* Adds a peer for every node of the topology, and removes peers that have not been in it for a while. */
static void sync_peers(struct kw_discovery *d, bool connect) {
    const struct kw_topology *topo = d->current;
    uint64_t now = kw_clock_ms();
    unsigned views = count_views(d);

    for (unsigned i = 0; connect && i < topo->node_count; i++)
        kw_disc_add_peer(d, topo->nodes[i].host, topo->nodes[i].port, false);
    for (unsigned i = 0; i < d->peer_count;) {
        struct kw_disc_peer *peer = d->peers[i];
        bool named = kw_topology_find_addr(topo, peer->host, peer->port) >= 0;
        if (named) {
            peer->unlisted_since_ms = 0;
        } else if (peer->unlisted_since_ms == 0) {
            peer->unlisted_since_ms = now;
        }
        bool stale = !named && now - peer->unlisted_since_ms > UNLISTED_MS && !(peer->seed && views == 0);
        if (stale || (!named && is_duplicate(d, peer))) {
            remove_peer(d, i);
        } else {
            i++;
        }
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
    start_timer(&d->round_timer, on_round, due > now ? due - now : 0);
}

/* Returns true if the peer is polled in this round. Large clusters sample only replicas that already have a view. */
static bool should_poll(const struct kw_discovery *d, unsigned index) {
    const struct kw_disc_peer *peer = d->peers[index];
    if (d->peer_count <= SAMPLE_ABOVE || !peer->view || kw_topo_view_self_primary(peer->view)) return true;
    unsigned period = d->peer_count / SAMPLE_REPLICAS;
    return (index + d->round) % period == 0;
}

static void on_round(uv_timer_t *timer) {
    struct kw_discovery *d = timer->data;

    d->round++;
    d->round_began_ms = kw_clock_ms();
    d->soon = false;
    d->waiting = 0;
    if (count_views(d) == 0) ensure_seeds(d);
    if (d->hint && (!d->current || kw_disc_hint_is_foreign(d->hint, d->current))) ensure_hinted(d);
    if (d->current) sync_peers(d, false);
    if (d->locator) kw_disc_locator_run(d->locator);
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (should_poll(d, i)) kw_disc_peer_poll(d->peers[i]);
    }
    schedule_round(d);
}

/* ---- the topology ---- */

static void schedule_merge(struct kw_discovery *d) {
    uint64_t delay = d->waiting == 0 ? SETTLE_MS : GRACE_MS;
    if (uv_is_active((uv_handle_t *)&d->merge_timer) && uv_timer_get_due_in(&d->merge_timer) <= delay) return;
    start_timer(&d->merge_timer, on_merge, delay);
}

/* Stores the lowest server version among the nodes, whose features all of them support. */
static void describe_server(const struct kw_discovery *d, struct kw_topology *topo) {
    const struct kw_disc_peer *lowest = NULL;
    for (unsigned i = 0; i < d->peer_count; i++) {
        const struct kw_disc_peer *peer = d->peers[i];
        bool member = peer->view ? kw_topology_find_id(topo, kw_topo_view_self_id(peer->view)) >= 0 : topo->standalone;
        if (!member || !peer->server_version[0]) continue;
        if (!lowest || strverscmp(peer->server_version, lowest->server_version) < 0) lowest = peer;
    }
    const char *name = lowest ? lowest->server_name : d->current ? d->current->server_name : "";
    const char *version = lowest ? lowest->server_version : d->current ? d->current->server_version : "";
    snprintf(topo->server_name, sizeof(topo->server_name), "%s", name);
    snprintf(topo->server_version, sizeof(topo->server_version), "%s", version);
    if (lowest) {
        topo->profile = lowest->profile;
    } else if (d->current) {
        topo->profile = d->current->profile;
    }
}

/* Returns a copy of the current topology with `reachable` updated. */
static struct kw_topology *copy_current(const struct kw_discovery *d) {
    if (!d->current) return NULL;
    struct kw_topology *topo = kw_topology_clone(d->current);
    for (unsigned i = 0; i < topo->node_count; i++) topo->nodes[i].reachable = false;
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (!d->peers[i]->view) continue;
        int index = kw_topology_find_id(topo, kw_topo_view_self_id(d->peers[i]->view));
        if (index >= 0) topo->nodes[index].reachable = true;
    }
    return topo;
}

/* Returns the topology of a single seed that is not in cluster mode, or NULL. */
static struct kw_topology *build_standalone(const struct kw_discovery *d) {
    if (d->seed_count != 1) return NULL;
    const struct kw_disc_peer *peer = kw_disc_find_peer(d, d->seeds[0].host, d->seeds[0].port);
    if (!peer || !peer->standalone) return NULL;
    struct kw_topology *topo = kw_topology_standalone(peer->host, peer->port);
    topo->nodes[0].reachable = kw_control_link_is_up(peer->link);
    return topo;
}

static void mark_fenced(const struct kw_discovery *d, struct kw_topology *topo) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        bool named = strcmp(topo->nodes[i].id, d->fenced) == 0;
        topo->nodes[i].fenced = named && !d->leaving;
        topo->nodes[i].leaving = named && d->leaving;
    }
}

/* Builds a topology from the current views, or returns NULL if there are none. The caller owns the reference. */
static struct kw_topology *build_topology(struct kw_discovery *d) {
    unsigned count = 0;
    const struct kw_topology *current = d->current;
    /* The hint's views come before the nodes' views. */
    const struct kw_topo_view **all = kw_calloc(d->peer_count + KW_DISC_HINT_VIEWS, sizeof(struct kw_topo_view *));
    const struct kw_topo_view **views = all + KW_DISC_HINT_VIEWS;
    for (unsigned i = 0; i < d->peer_count; i++) {
        if (d->peers[i]->view) views[count++] = d->peers[i]->view;
    }
    if (d->hint) {
        count = (unsigned)kw_disc_hint_drop_removed(d->hint, views, count);
        /* A different cluster was attached and its nodes respond, so the current topology is obsolete. */
        bool replaced =
            current && kw_disc_hint_is_foreign(d->hint, current) && kw_disc_hint_is_confirmed(d->hint, views, count);
        if (replaced) current = NULL;
        kw_disc_hint_views(d->hint, views, count, all);
        count += KW_DISC_HINT_VIEWS;
        views = all;
    }
    struct kw_topology *topo = kw_topology_merge(views, count, current);
    kw_free((void *)all);

    if (topo && topo->owned_slots == 0 && d->current && d->current->owned_slots > 0) {
        /* The only nodes that respond have lost their configuration. Keep the current topology. */
        kw_topology_unref(topo);
        topo = copy_current(d);
    }
    if (!topo) topo = build_standalone(d);
    if (!topo) topo = copy_current(d);
    if (!topo) return NULL;
    describe_server(d, topo);
    mark_fenced(d, topo);
    kw_disc_hint_mark_in_sync(d->hint, topo);
    for (unsigned i = 0; d->hint_is_stale && i < topo->node_count; i++) {
        if (topo->nodes[i].sync == KW_SYNC_OUT) topo->nodes[i].sync = KW_SYNC_UNKNOWN;
    }
    return topo;
}

static void publish(struct kw_discovery *d, struct kw_topology *topo) {
    struct kw_topology *old = d->current;
    topo->version = ++d->version;
    d->current = topo;
    kw_topology_log_change(old, topo);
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
    for (unsigned i = 0; i < topo->node_count; i++)
        kw_disc_add_peer(d, topo->nodes[i].host, topo->nodes[i].port, false);
    bool decided = true;
    for (unsigned i = 0; i < d->peer_count; i++) decided = decided && d->peers[i]->decided;
    if (decided || now - d->first_view_ms >= FIRST_TOPOLOGY_MS) return true;
    start_timer(&d->merge_timer, on_merge, d->first_view_ms + FIRST_TOPOLOGY_MS - now);
    return false;
}

static void merge_now(struct kw_discovery *d) {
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
    sync_peers(d, true);
    schedule_round(d);
}

static void on_merge(uv_timer_t *timer) {
    struct kw_discovery *d = timer->data;
    merge_now(d);
    void (*done)(void *ctx) = d->fence_done;
    d->fence_done = NULL;
    if (done && !d->closing) done(d->fence_ctx);
}

/* ---- peer events ---- */

void kw_disc_peer_done(struct kw_disc_peer *peer, bool changed) {
    struct kw_discovery *d = peer->d;
    if (d->closing) return;
    d->dirty = d->dirty || changed || (!d->current && d->first_view_ms != 0);
    if (d->dirty) schedule_merge(d);
}

void kw_disc_peer_ignored(struct kw_disc_peer *peer) {
    struct kw_discovery *d = peer->d;
    if (!d->opts.on_no_valid_seed || d->current || d->hint) return;
    for (int i = 0; i < d->seed_count; i++) {
        const struct kw_disc_peer *seed = kw_disc_find_peer(d, d->seeds[i].host, d->seeds[i].port);
        if (!seed || !seed->ignored) return;
    }
    d->opts.on_no_valid_seed(d->opts.ctx);
}

void kw_disc_release(struct kw_discovery *d) {
    KW_ASSERT(d->open_handles > 0);
    if (--d->open_handles > 0 || !d->closing) return;
    void (*closed)(void *ctx) = d->closed;
    void *ctx = d->closed_ctx;
    kw_topology_unref(d->current);
    kw_disc_hint_free(d->hint);
    kw_free((void *)d->auth.user);
    kw_free((void *)d->auth.password);
    kw_free(d->seeds);
    kw_free((void *)d->peers);
    kw_free(d);
    if (closed) closed(ctx);
}

/* ---- public functions ---- */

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
    d->locator = opts->names ? kw_disc_locator_new(d, opts->names) : NULL;
    KW_ASSERT(d->locator || !opts->names);
    snprintf(d->own_id, sizeof(d->own_id), "%s", opts->own_id ? opts->own_id : "");
    /* Borrowed only until this function returns. */
    d->opts.seeds = d->opts.names = d->opts.user = d->opts.password = d->opts.own_id = NULL;
    d->seeds = seeds;
    d->seed_count = count;
    if (opts->refresh_ms == 0) d->opts.refresh_ms = REFRESH_MS;
    kw_discovery_set_auth(d, opts->user, opts->password);
    int rc = uv_timer_init(loop, &d->round_timer);
    KW_ASSERT(rc == 0);
    rc = uv_timer_init(loop, &d->merge_timer);
    KW_ASSERT(rc == 0);
    d->round_timer.data = d->merge_timer.data = d;
    d->open_handles = 2;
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

void kw_discovery_hint(struct kw_discovery *d, struct kw_topo_view *view) {
    KW_ASSERT(!d->closing);
    kw_disc_hint_free(d->hint);
    d->hint = view ? kw_disc_hint_new(view) : NULL;
    d->dirty = true;
    start_timer(&d->merge_timer, on_merge, 0);
    kw_discovery_refresh_soon(d);
}

void kw_discovery_fence(struct kw_discovery *d, const char *id, bool leaving, void (*done)(void *ctx), void *ctx) {
    KW_ASSERT(!d->closing);
    snprintf(d->fenced, sizeof(d->fenced), "%s", id ? id : "");
    d->leaving = leaving;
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

int kw_discovery_info(struct kw_discovery *d, const struct kw_topo_node *node, kw_control_link_reply_fn *fn,
                      void *ctx) {
    const char *argv[] = {"INFO"};
    for (unsigned i = 0; i < d->peer_count; i++) {
        const struct kw_disc_peer *peer = d->peers[i];
        /* A seed's name may differ from its address in the cluster. */
        bool same = peer->view ? strcmp(kw_topo_view_self_id(peer->view), node->id) == 0
                               : peer->port == node->port && strcmp(peer->host, node->host) == 0;
        if (same) return kw_control_link_command(peer->link, fn, ctx, 1, argv, NULL);
    }
    return KW_EUNREACHABLE;
}

static void on_timer_closed(uv_handle_t *handle) {
    kw_disc_release(handle->data);
}

void kw_discovery_close(struct kw_discovery *d, void (*closed)(void *ctx), void *ctx) {
    KW_ASSERT(!d->closing);
    d->closing = true;
    d->closed = closed;
    d->closed_ctx = ctx;
    for (unsigned i = 0; i < d->peer_count; i++) kw_disc_peer_close(d->peers[i]);
    d->peer_count = 0;
    kw_disc_locator_free(d->locator);
    d->locator = NULL;
    uv_close((uv_handle_t *)&d->round_timer, on_timer_closed);
    uv_close((uv_handle_t *)&d->merge_timer, on_timer_closed);
}
