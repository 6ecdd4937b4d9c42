/*
 * Internals shared by discovery.c (rounds, sampling, topology), peer.c (one node), hint.c and
 * locator.c.
 */
#pragma once

#include "base/table.h"
#include "cluster/discovery/discovery.h"
#include "cluster/discovery/size_limits.h"
#include "cluster/topology/seeds.h"

/* An address with a control link. Discovery owns it until it is closed; it is then freed with its link. */
struct kw_discovery_peer {
    struct kw_table_node entry;   /* keyed by `addr` */
    struct kw_discovery *d;       /* borrowed until the peer is closed */
    struct kw_control_link *link; /* owned */
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    char addr[KW_TOPO_ADDR_SIZE];
    char id[KW_TOPO_ID_LEN + 1]; /* of the node that responds here, or "" */
    bool seed;                   /* from the seed list */
    bool decided;                /* it replied or failed, so the first topology need not wait for it */
    bool polling;                /* CLUSTER NODES is in flight */
    bool identified;             /* the link is up, and INFO has shown whether it is a proxy */
    bool ignored;                /* not a Redis Cluster node, so it is not polled */
    bool warned;                 /* the current failure was logged */
    bool mixed;                  /* its last view had unusable addresses, which was logged */
    bool wanted;                 /* its view is needed; cleared when it arrives */
    bool disputed;               /* see "sampling" in discovery.c */
    bool listed;                 /* the topology has a node at its address */
    bool described;              /* COMMAND was sent on this connection, and has not failed */
    bool closing;
    uint64_t polled_round;
    uint64_t polled_ms;            /* when CLUSTER NODES was last sent; 0 if never */
    uint64_t viewed_us;            /* when `view` arrived */
    uint64_t unlisted_since_ms;    /* when it left the topology; 0 while it is listed */
    struct kw_topology_view *view; /* owned; latest view, or NULL if it is not in the sample or `id` is "" */
    char server_name[16];
    char server_version[32];
    struct kw_server_profile profile;
    struct kw_size_limits size_limits;
    uint64_t limits_due_ms; /* when to query them again */
};

/* Totals of this process. Any thread may read them. */
struct kw_discovery_stats {
    _Atomic uint64_t polls, poll_bytes, merges, merge_cpu_us;
    _Atomic uint64_t views; /* in the latest merge */
};
extern struct kw_discovery_stats kw_discovery_stats;

struct kw_discovery_locator;

struct kw_discovery {
    uv_loop_t *loop;
    struct kw_discovery_options opts; /* only its static strings remain valid */
    struct kw_control_link_auth auth; /* owns its strings */
    char own_id[KW_TOPO_ID_LEN + 1];
    struct kw_seed *seeds; /* owned */
    int seed_count;
    struct kw_discovery_peer *peers[KW_TOPO_NODES_MAX + KW_SEEDS_MAX]; /* owned */
    unsigned peer_count;
    struct kw_table peers_by_addr;
    unsigned cursor;                      /* the next peer in the rotation, modulo peer_count */
    unsigned follow_ups;                  /* polls that new disputes may still add to this round */
    uv_timer_t round_timer;               /* starts the next round */
    uv_timer_t merge_timer;               /* starts the next merge when something has changed */
    struct kw_topology *current;          /* owned reference */
    struct kw_topology *logged;           /* owned reference; the log describes the owners in this topology */
    uint64_t unowned_ms;                  /* since when `current` has had fewer slots with an owner; or 0 */
    struct kw_topology_view *hint;        /* owned; may be NULL */
    struct kw_discovery_locator *locator; /* owned; NULL without `names` */
    char fenced[KW_TOPO_ID_LEN + 1];      /* ID of the fenced node, or "" */
    bool hint_is_stale;                   /* see kw_discovery_set_hint_stale() */
    bool hint_is_new;                     /* it has not been merged yet */
    bool hint_agrees;                     /* with the topology */
    bool settled;                         /* no live node is disputed, and Redis Cluster's own failover is off */
    enum kw_fence fence;
    void (*fence_done)(void *ctx); /* may be NULL */
    void *fence_ctx;
    uint64_t round;
    uint64_t round_began_ms;
    uint64_t polled_ms;     /* when the last round that polled began */
    uint64_t checked_ms;    /* when the last round that sent CLUSTER MYID began */
    uint64_t first_view_ms; /* when the first view arrived */
    unsigned waiting;       /* outstanding replies in this round */
    bool started, closing;
    bool soon;  /* kw_discovery_refresh_soon() was called */
    bool dirty; /* a view or a link changed since the last merge */
    unsigned open_timers;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* Returns the peer with this address, or NULL. */
struct kw_discovery_peer *kw_discovery_find_peer(const struct kw_discovery *d, const char *host, unsigned port);
/* Returns the peer with this address, and adds it if necessary. Returns NULL if there are too many. */
struct kw_discovery_peer *kw_discovery_add_peer(struct kw_discovery *d, const char *host, unsigned port, bool seed);

/* Creates a peer and starts connecting. */
struct kw_discovery_peer *kw_discovery_peer_new(struct kw_discovery *d, const char *host, unsigned port, bool seed);
/* Closes the peer, which is freed later, from the loop. */
void kw_discovery_peer_close(struct kw_discovery_peer *peer);
/* Sends CLUSTER NODES and returns true, unless one is in flight or the link is down. */
bool kw_discovery_peer_poll(struct kw_discovery_peer *peer);
/* Sends CLUSTER MYID under the same conditions. It detects a node that is unresponsive or was replaced. */
void kw_discovery_peer_check(struct kw_discovery_peer *peer);

/* Reports that the peer replied or its link failed. `changed` means that the topology may be affected. */
void kw_discovery_on_peer_done(struct kw_discovery_peer *peer, bool changed);

/* Returns true if the peer, which may be NULL, responds as the node with this ID. */
bool kw_discovery_peer_is(const struct kw_discovery_peer *peer, const char *id);

/* Returns true if too many peers are connected to poll all of them. */
bool kw_discovery_is_sampled(const struct kw_discovery *d);
/* Polls the nodes that the peer's new view disputes. */
void kw_discovery_follow_up(struct kw_discovery_peer *from);

/* Returns a locator for a valid list in the syntax of seeds.h. */
struct kw_discovery_locator *kw_discovery_locator_new(struct kw_discovery *d, const char *names);
/* Looks for missing nodes and introduces those that have moved, at most once per second. Call this in each round. */
void kw_discovery_locator_run(struct kw_discovery_locator *locator);
/* Frees the locator, which may be NULL. A lookup in progress finishes in the background. */
void kw_discovery_locator_free(struct kw_discovery_locator *locator);

/*
 * Moves the views of nodes that were removed from the cluster but still claim slots to the end of `views`. Returns the
 * number of other views. The merge cannot recognize such a node while the hint still lists it.
 */
size_t kw_discovery_hint_drop_removed(const struct kw_topology_view *hint, const struct kw_topology_view **views,
                                      size_t n);

/*
 * Returns the hint as a view that must precede the nodes' `views` in a merge. The caller frees it. With
 * `is_binding`, it voids the claims of replaced primaries.
 */
struct kw_topology_view *kw_discovery_hint_source(const struct kw_topology_view *hint, bool is_binding,
                                                  const struct kw_topology_view *const *views, size_t n);

/* Returns true if the hint has no node in common with `topo`, which must not be NULL. */
bool kw_discovery_hint_is_foreign(const struct kw_topology_view *hint, const struct kw_topology *topo);
/* Sets `sync` for every node of an unpublished topology. `hint` may be NULL. */
void kw_discovery_hint_mark_in_sync(const struct kw_topology_view *hint, struct kw_topology *topo);
/* Returns true if any view comes from a node in the hint, and includes other nodes or slots. */
bool kw_discovery_hint_is_confirmed(const struct kw_topology_view *hint, const struct kw_topology_view *const *views,
                                    size_t n);
/* Adds the nodes of a hint for another cluster as peers. They are not in the topology yet. */
void kw_discovery_hint_add_peers(const struct kw_topology_view *hint, struct kw_discovery *d);
