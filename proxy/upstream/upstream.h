/*
 * A worker's links, which are its connections to the nodes. For each node all
 * clients of the worker share a few pipelined links. Private links serve one
 * client at a time, for what needs a connection of its own (BLPOP, WATCH).
 * Requests can be queued on a link as soon as it is made; they leave when it is
 * connected.
 */
#ifndef KW_PROXY_UPSTREAM_UPSTREAM_H
#define KW_PROXY_UPSTREAM_UPSTREAM_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

#include "base/buffer.h"
#include "base/metrics/histogram.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "base/resp/reply.h"
#include "base/str.h"
#include "lua/registry/sent_scripts.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/upstream/confirm.h"
#include "proxy/upstream/handshakes.h"
#include "proxy/upstream/internal.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/login.h"
#include "proxy/upstream/node_busy.h"
#include "proxy/upstream/node_errors.h"
#include "proxy/upstream/rtt.h"

struct kw_worker;

/* Replies differ between RESP2 and RESP3, so there are links for either. */
enum kw_link_kind {
    KW_LINK_SHARED,
    KW_LINK_REPLICA,
    KW_LINK_SHARED3,
    KW_LINK_REPLICA3,
    KW_LINK_ADMIN, /* logged in as the configured user: see login.h */
    KW_LINK_ADMIN3,
    KW_LINK_DURABLE, /* for writes that replicas must have: see confirm.h */
    KW_LINK_DURABLE3,
    KW_LINK_TXN, /* for the steps of cross-slot transactions that a WAIT follows: see txn/transfer.c */
    KW_LINK_TXN3,
    KW_LINK_SHARED_KINDS,
    KW_LINK_PRIVATE = KW_LINK_SHARED_KINDS, /* for one client at a time */
    KW_LINK_PUSH,                           /* RESP3; for what the node sends unasked: messages, invalidations */
};

enum { KW_LINKS_MAX = 16 }; /* shared links to a node, of each kind */

/* Whether a node has the functions of the other shards: see request/functions.h. */
struct kw_node_functions {
    uint64_t begun_us, judged_us; /* when the nodes were asked last, and when that was over; 0: never */
    unsigned pending;             /* answers that are still to come */
    size_t own;                   /* bytes of what it has */
    struct kw_str best;           /* own; the longest of what the others have */
    bool mended;
    bool complete; /* it had all, and no link to it was lost since */
};

struct kw_node {
    struct kw_node *next;
    struct kw_worker *worker;
    char *host; /* own */
    unsigned port;
    uint16_t index;                                            /* in worker->routes.node_table */
    char *addr;                                                /* own; host:port */
    char *alias;                                               /* own; name:port of redirects; NULL: none */
    struct kw_link *links[KW_LINK_SHARED_KINDS][KW_LINKS_MAX]; /* own; by kind, packed */
    unsigned link_count[KW_LINK_SHARED_KINDS];
    unsigned link_turn;
    LIST_HEAD(, kw_link) idle_private; /* own; private links that wait for their next client */
    unsigned idle_private_count;
    struct kw_link *all; /* every link that is not closed */
    bool in_topology;
    bool serves_slots;         /* a primary that owns slots */
    struct kw_node *successor; /* borrowed; the replica that took over from this primary; NULL: none */
    struct kw_node **replicas; /* own array of borrowed nodes */
    unsigned replica_count;
    struct kw_dial_memory memory;
    bool failed;  /* the cluster says that it has failed */
    bool leaving; /* it is being replaced as planned: see topology.h */
    struct kw_node_busy busy;
    struct kw_node_functions functions;
    uint8_t module;            /* enum kw_module_state: the last probe's result, until the node may have restarted */
    uint64_t rejection_us;     /* when a lock last rejected a request; 0: never */
    uint64_t rejection_rtt_us; /* the round trip time of that request */
    uint64_t resync_until_us;  /* a replica counts as resynchronizing until then: see txn/transfer.c */
    bool resync_probe_pending;
    unsigned failures; /* failed connects in a row */
    enum kw_client_user client_user;
    unsigned credentials; /* of struct kw_limits, when client_user was learned */
    uint64_t connect_not_before_us;
    struct kw_handshakes handshakes;
    struct kw_rtt rtt; /* for read-from nearest */
    char last_error[96];
    struct kw_node_errors errors; /* not logged yet */
    struct kw_histogram times;    /* from sent to answered, without commands that block */
};

/* What the user of a private link is told. Each function may be NULL. */
struct kw_link_owner {
    /* The node has pushed a whole frame; the frame is cleared when this returns. */
    void (*pushed)(struct kw_link *link, struct kw_outq *frame);
    /* The node has sent an error that answers none of the requests in flight. */
    void (*refused)(struct kw_link *link, const char *text, size_t len);
    /* Like `refused`, for a reply that is not an error. Optional. The reply is cleared when this returns. */
    void (*replied)(struct kw_link *link, const struct kw_outq *reply);
    /* The node has answered the CLIENT ID of a KW_LINK_PUSH. */
    void (*ready)(struct kw_link *link);
    /* A request for which the client sent CLIENT CACHING is about to be queued. 0 or KW_ENOMEM. */
    int (*before)(struct kw_link *link, const struct kw_request *req);
    /* Gets everything that the node sends, unparsed, if link->raw is set. No request may be in flight then. */
    void (*received)(struct kw_link *link, const char *bytes, size_t len);
    /* The link is closed; it will be freed at the end of the turn. */
    void (*lost)(struct kw_link *link);
};

enum kw_touch_mode { KW_TOUCH_DEFAULT, KW_TOUCH_DISABLED, KW_TOUCH_UNKNOWN };

struct kw_link {
    struct kw_stream stream;
    struct kw_worker *worker;
    struct kw_node *node;           /* borrowed; NULL when the node is gone */
    struct kw_link *prev, *next;    /* node->all */
    LIST_ENTRY(kw_link) idle_entry; /* in node->idle_private while idle_since_us is set */
    struct kw_link *dirty_next;
    enum kw_link_kind kind;
    struct kw_login *login; /* own; NULL: the node has accepted the login, requests may leave */
    struct kw_outq out;
    struct kw_dial *dial;             /* while it connects */
    struct kw_request *head, *tail;   /* in flight, in order of their replies */
    struct kw_request *streaming;     /* borrowed; its bytes are still coming from the client */
    uint64_t enqueued;                /* all bytes queued since the link was made */
    struct kw_request *refused_setup; /* own; list; setup that a busy node refused, to be sent again */
    struct kw_confirm confirm;
    struct kw_key_locks locks;
    struct kw_reply_scan scan;
    const struct kw_link_owner *owner; /* NULL: none */
    void *owner_ref;                   /* borrowed; the owner's own */
    uint64_t killed_us;                /* sent_us of the last script that was to be ended: see script_kill.c */
    struct kw_script_set scripts;      /* scripts that the node has got by this link */
    struct kw_outq push;               /* the pushed frame being received */
    uint64_t node_client_id;           /* CLIENT ID of this connection at its node; 0: not known (yet) */
    uint32_t run;                      /* names the node's process; 0: not known (yet). See node_run.c */
    uint64_t connect_deadline_us;
    struct kw_handshake_turn turn;
    uint64_t last_read_us;
    uint64_t resumed_us; /* when reading went on after a pause; 0: it was never paused */
    uint64_t idle_since_us;
    uint64_t blocked_since_us; /* since when the kernel takes no more; 0: it does */
    unsigned credentials;      /* of struct kw_limits, when it logged in */
    uint32_t repeated;         /* requests in flight that may time out before those in front of them */
    uint8_t resp;              /* protocol in which the node answers what is sent next */
    uint8_t touch;             /* enum kw_touch_mode, for the next command */
    bool connected;
    bool closing;
    bool set_up_late; /* part of the setup was refused at first: requests sent before its answer ran without it */
    bool retiring;    /* closed when nothing is in flight any more */
    bool unwanted;    /* closed because its client left, not by a fault of the node */
    bool seeded;      /* it has seeded the node's math.random: see script_seed.h */
    bool raw;         /* see struct kw_link_owner */
    bool dirty;
    bool paused; /* not read, because the client whose reply comes next is slow */
    bool held;   /* its first request is a script that runs for long: the node reads nothing more from this link */
};

static inline bool kw_link_is_admin(const struct kw_link *link) {
    return link->kind == KW_LINK_ADMIN || link->kind == KW_LINK_ADMIN3;
}

static inline bool kw_link_is_durable(const struct kw_link *link) {
    return link->kind == KW_LINK_DURABLE || link->kind == KW_LINK_DURABLE3;
}

/* What links ask of request/, which sends the requests and takes the replies. The table is in proxy/callbacks.c. */
struct kw_link_user {
    /* The node has sent bytes. False: it does not speak RESP. */
    bool (*received)(struct kw_link *link, struct kw_chunk *chunk, size_t len);
    /* Replies refer to the read buffer. Writing them now frees it for the next read, still in the CPU's caches. */
    void (*read_out)(struct kw_worker *worker);
    /* The link is lost: its requests in flight are to be answered with an error or sent again. */
    void (*lost)(struct kw_link *link, const char *why);
    /* `count` replicas have the writes in link->confirm.answered. If that is unknown, `doubt` is the reason, else "".
     */
    void (*confirmed)(struct kw_link *link, size_t count, const char *doubt);
    /* About ten times a second while requests are in flight on the link: their deadlines. */
    void (*tick)(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);
};
extern const struct kw_link_user kw_link_user;

/* Finds the node, or makes it. */
struct kw_node *kw_node_get(struct kw_worker *worker, const char *host, unsigned port);
struct kw_node *kw_node_find(struct kw_worker *worker, const char *addr, size_t len);
/* The host name that the node announces; "" is none. */
void kw_node_set_name(struct kw_node *node, const char *name);
/* Frees nodes that left the topology and have no link. */
void kw_node_sweep(struct kw_worker *worker);
void kw_node_close_links(struct kw_node *node, const char *why);

/*
 * A shared link to queue on, or NULL while the node cannot be reached
 * (node->last_error says why).
 */
struct kw_link *kw_link_pick(struct kw_node *node, enum kw_link_kind kind, uint64_t client_id);
/* Like kw_link_pick(), for a client's request. Picks the kind that speaks the request's protocol. */
static inline struct kw_link *kw_link_for(struct kw_node *node, const struct kw_request *req, enum kw_link_kind resp2,
                                          enum kw_link_kind resp3) {
    return kw_link_pick(node, req->flags & KW_REQF_RESP3 ? resp3 : resp2, req->pipeline->id);
}
/* A private link, idle or new, that speaks `resp`; the caller is its only user until kw_link_put_private. */
struct kw_link *kw_link_get_private(struct kw_node *node, int resp);
void kw_link_put_private(struct kw_link *link);
/* A new link for pushes; it lives until it is closed. NULL while the node cannot be reached. */
struct kw_link *kw_link_new_push(struct kw_node *node, const struct kw_link_owner *owner, void *owner_ref);
/* Like kw_link_new_push(), but logs in as the configured user and passes all bytes to owner->received. */
struct kw_link *kw_link_new_raw(struct kw_node *node, const struct kw_link_owner *owner, void *owner_ref);

/*
 * Queues a request, which is in flight until its reply has come. `bytes` is its frame, if small: it is copied once,
 * and the request refers to the copy. NULL: req->frame is sent. 0 or KW_ENOMEM (nothing queued).
 */
int kw_link_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);
/*
 * Queues CLIENT NO-TOUCH if the connection is in the other mode. Clients in both modes share a connection, so
 * kw_link_send() does this for each request. Call it directly before a MULTI. Returns 0 or KW_ENOMEM.
 */
int kw_link_set_no_touch(struct kw_link *link, bool no_touch);
/* Queues ASKING if the request was redirected by -ASK. Returns 0 or KW_ENOMEM. */
int kw_link_send_asking(struct kw_link *link, const struct kw_request *req);
/* Queues bytes whose replies, if any, come as pushes. 0 or KW_ENOMEM. */
int kw_link_send_unanswered(struct kw_link *link, const char *bytes, size_t len);
/* Puts a streamed request in flight, whose bytes follow by kw_link_send_bytes. */
void kw_link_await(struct kw_link *link, struct kw_request *req);
/* Queues more bytes of a streamed request. */
int kw_link_send_bytes(struct kw_link *link, struct kw_chunk *chunk, size_t off, size_t len);

/* How long the node has sent nothing while it owes an answer. The link must have a request in flight. */
uint64_t kw_link_silent_us(const struct kw_link *link, uint64_t now_us);

void kw_link_mark_dirty(struct kw_link *link);
void kw_link_flush_all(struct kw_worker *worker);

/* Closes the link. Its requests in flight are answered with an error or sent again. */
void kw_link_close(struct kw_link *link, const char *why);
/* The same for a private link whose client has left: nobody waits for its replies. */
void kw_link_close_later(struct kw_link *link);

/* Closes the link as soon as everything in flight is answered. */
void kw_link_retire(struct kw_link *link);

/* Pauses reading while the client whose reply comes next is slow and alone on this link, or ends the pause. */
void kw_link_check_pause(struct kw_link *link);
void kw_upstream_recheck_paused(struct kw_worker *worker);

/* Deadlines of connects and requests; called about ten times a second. */
void kw_upstream_tick(struct kw_worker *worker);
void kw_upstream_close_all(struct kw_worker *worker);

#endif
