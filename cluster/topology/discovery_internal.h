/*
 * What discovery.c (rounds, topology), discovery_peer.c (one node) and discovery_hint.c share. No other file includes
 * it.
 */
#ifndef KW_CLUSTER_TOPOLOGY_DISCOVERY_INTERNAL_H
#define KW_CLUSTER_TOPOLOGY_DISCOVERY_INTERNAL_H

#include "cluster/topology/control_link.h"
#include "cluster/topology/discovery.h"
#include "cluster/topology/seeds.h"

/*
 * An address that discovery has a control link to. Discovery owns it until it is closed; then it is freed with its
 * link.
 */
struct kw_disc_peer {
    struct kw_discovery *d;       /* borrowed: outlives the peer */
    struct kw_control_link *link; /* own */
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    bool seed;       /* from the seed list */
    bool decided;    /* it has answered, or an attempt has failed: the first topology need not wait for it */
    bool asked;      /* CLUSTER NODES was sent, and there is no reply yet */
    bool identified; /* INFO has shown whether it is a proxy */
    bool stranger;   /* it is not a Redis node, and is not asked for its view */
    bool standalone; /* it has replied that cluster mode is off */
    bool complained; /* the present failure is in the log */
    bool closing;
    uint64_t asked_round;
    uint64_t answered_ms;       /* when CLUSTER NODES was answered last */
    uint64_t left_out_since_ms; /* since when it is not in the topology; 0: it is */
    struct kw_topo_view *view;  /* own; its latest view; NULL while the link is down */
    char server_name[16];
    char server_version[32];
    struct kw_server_profile profile;
};

struct kw_disc_hint;

struct kw_discovery {
    uv_loop_t *loop;
    struct kw_discovery_options opts; /* of its strings, only the static ones are used */
    struct kw_control_link_auth auth; /* own strings */
    char own_id[KW_TOPO_ID_LEN + 1];
    struct kw_seed *seeds; /* own */
    int seed_count;
    struct kw_disc_peer **peers; /* own */
    unsigned peer_count, peer_cap;
    uv_timer_t round_timer;          /* starts the next round */
    uv_timer_t merge_timer;          /* starts the next merge when something has changed */
    struct kw_topology *current;     /* ref */
    struct kw_disc_hint *hint;       /* own; NULL: none */
    char fenced[KW_TOPO_ID_LEN + 1]; /* "": none */
    bool leaving;                    /* it is only that */
    bool majority;                   /* see kw_discovery_need_majority */
    uint64_t majority_ms;            /* since when */
    bool unconfirmed;                /* most primaries have not answered since then: each round ends with a merge */
    void (*fence_done)(void *ctx);   /* NULL: nobody waits for it */
    void *fence_ctx;
    uint64_t version;
    uint64_t round;
    uint64_t round_began_ms;
    uint64_t first_news_ms; /* when the first view came */
    unsigned waiting;       /* peers that were asked in this round and have not answered */
    bool started, closing;
    bool soon; /* kw_discovery_refresh_soon() was called */
    bool news; /* a view or a link changed since the last merge */
    unsigned open_handles;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* Makes a peer and connects it. */
struct kw_disc_peer *kw_disc_peer_new(struct kw_discovery *d, const char *host, unsigned port, bool seed);
/* Closes it. kw_disc_release() runs later, from the loop. */
void kw_disc_peer_close(struct kw_disc_peer *peer);
/* Sends CLUSTER NODES, unless a reply is still to come or the link is down. */
void kw_disc_peer_ask(struct kw_disc_peer *peer);

/* The peer has answered, or its link has failed. `changed`: the topology may have to change. */
void kw_disc_peer_done(struct kw_disc_peer *peer, bool changed);
/* The peer has turned out not to be a Redis node. */
void kw_disc_peer_refused(struct kw_disc_peer *peer);
/* Reports that a peer or a timer has closed. The last one frees a discovery that is closing. */
void kw_disc_release(struct kw_discovery *d);

/* Takes ownership of `view`. */
struct kw_disc_hint *kw_disc_hint_new(struct kw_topo_view *view);
void kw_disc_hint_free(struct kw_disc_hint *hint); /* NULL is allowed */

enum { KW_DISC_HINT_VIEWS = 2 };
/*
 * Returns the hint as KW_DISC_HINT_VIEWS views, which must go in front of the nodes' `views` in a merge. Borrowed until
 * the next call.
 */
void kw_disc_hint_views(struct kw_disc_hint *hint, const struct kw_topo_view *const *views, size_t n,
                        const struct kw_topo_view *out[KW_DISC_HINT_VIEWS]);

/* Whether the hint is about another cluster than `topo`, which must not be NULL: they have no node in common. */
bool kw_disc_hint_is_foreign(const struct kw_disc_hint *hint, const struct kw_topology *topo);
/* Whether one of the views comes from a node that the hint names, and shows other nodes or slots. */
bool kw_disc_hint_is_confirmed(const struct kw_disc_hint *hint, const struct kw_topo_view *const *views, size_t n);
/* The address of the nth node, *host is NULL when it is not known. False when there are no more nodes. */
bool kw_disc_hint_node(const struct kw_disc_hint *hint, unsigned nth, const char **host, unsigned *port);

#endif
