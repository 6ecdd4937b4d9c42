/*
 * A worker's nodes and its backend connections to them (links). All of the worker's clients share a few pipelined links
 * per node. A private link serves one client at a time, for commands such as BLPOP and WATCH. Requests can be queued on
 * a new link immediately, and are sent once it connects.
 */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "base/metrics/histogram.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "base/outq.h"
#include "base/resp/reply_scanner.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/topology/topology.h"
#include "lua/registry/script_set.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/upstream/internal_request.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link_batch.h"
#include "proxy/upstream/link_login.h"
#include "proxy/upstream/link_seals.h"
#include "proxy/upstream/marks.h"
#include "proxy/upstream/node.h"
#include "proxy/upstream/node_busy.h"
#include "proxy/upstream/node_errors.h"
#include "proxy/upstream/node_history.h"
#include "proxy/upstream/node_outage.h"

struct kw_reply_counts;

/* RESP2 and RESP3 replies differ, so each shared kind exists for both protocols. */
enum kw_link_kind {
    KW_LINK_SHARED,
    KW_LINK_REPLICA,
    KW_LINK_SHARED3,
    KW_LINK_REPLICA3,
    KW_LINK_ADMIN, /* logged in as cluster-username; see link_login.h */
    KW_LINK_ADMIN3,
    KW_LINK_SHARED_KINDS,
    KW_LINK_PRIVATE = KW_LINK_SHARED_KINDS, /* for one client at a time */
    KW_LINK_PUSH,                           /* RESP3; for messages, invalidations and reports */
};

enum { KW_LINKS_MAX = 16 }; /* shared links to a node, of each kind */

/* What is known about a node's script cache: see script_preload.c. */
struct kw_node_scripts {
    uint64_t has_room_until_us; /* until then, it counts as far from evicting anything */
    uint64_t next_check_us;
};

/* Whether a family change has paused keys on a node. */
struct kw_node_pause {
    uint64_t checked_us; /* when the node was last asked */
    bool has_paused_keys;
};

/* The node's links that are connecting, or waiting for their turn to: see link_connect.c. */
struct kw_handshakes {
    TAILQ_HEAD(, kw_link) waiting; /* borrowed */
    unsigned running;
    uint64_t grace_until_us; /* queued links do not time out before this */
};

enum { KW_RTT_KEPT = 4 };

/* Round-trip times, for `read-from nearest`: see upstream/rtt.c. */
struct kw_rtt {
    uint32_t us[KW_RTT_KEPT]; /* recent samples; 0: none */
    unsigned next;
    uint64_t last_reply_us; /* 0: no reply since the last connection failure */
    uint64_t next_ping_us;
};

/* A node's place in its shard, according to the topology. A redirect can show a promotion sooner. */
struct kw_node_role {
    uint64_t id;             /* see kw_seal_wire_node() */
    struct kw_node *primary; /* borrowed; NULL unless it is among the `replicas` of that node */
    uint64_t left_us;        /* when the topology last showed that it has left the in-sync set; 0: never */
    uint64_t leaving_us;     /* when it first showed the node as `leaving` */
    bool is_replica;
    bool has_peers;      /* see kw_topo_node */
    uint16_t shard_rank; /* its position among the primaries that own slots, which is the same on all workers */
};

struct kw_node {
    struct kw_node *next;
    struct kw_worker *worker;
    char *host; /* owned */
    unsigned port;
    uint16_t index;                                            /* in worker->routes.node_table */
    char *addr;                                                /* owned; host:port */
    struct kw_link *links[KW_LINK_SHARED_KINDS][KW_LINKS_MAX]; /* owned; by kind, packed */
    unsigned link_count[KW_LINK_SHARED_KINDS];
    LIST_HEAD(, kw_link) lent[KW_LINK_SHARED_KINDS]; /* owned; by kind; see kw_link_pool_borrow() */
    unsigned next_replica;
    LIST_HEAD(, kw_link) idle_private; /* owned; pool of idle private links */
    unsigned idle_private_count;
    struct kw_link *all; /* every link that is not closed */
    bool in_topology;
    bool serves_slots;         /* a primary that owns slots */
    bool imports;              /* a reachable primary with slots that are migrating key by key */
    uint64_t redirected_us;    /* when a redirect or an import last pointed to it; 0: not since it owned slots */
    struct kw_node *successor; /* borrowed; the replica that took over from this primary; NULL: none */
    struct kw_node **replicas; /* owned array of borrowed nodes */
    unsigned replica_count;
    struct kw_dial_history memory;
    bool failed;    /* it gets no requests, because the cluster or a failover considers it down */
    bool abandoned; /* its replies are no longer awaited either */
    bool leaving;   /* a planned failover is replacing it; see topology.h */
    struct kw_node_role role;
    struct kw_node_seals seals;
    struct kw_node_busy busy;
    struct kw_node_outage outage;
    struct kw_node_scripts scripts;
    struct kw_node_history history;
    uint8_t module;            /* enum kw_module_state: the last probe's result, until the node may have restarted */
    uint64_t rejection_us;     /* when a lock last rejected a request; 0: never */
    uint64_t rejection_rtt_us; /* the round trip time of that request */
    struct kw_node_pause pause;
    bool may_have_newer_families; /* it has rejected something since it was last asked; see family_check.h */
    enum kw_sync sync;            /* a replica's place in the in-sync set */
    unsigned failures;            /* consecutive failed connects */
    enum kw_client_user client_user;
    unsigned credentials_version; /* credentials version when client_user was set */
    uint64_t connect_not_before_us;
    uint64_t reset_us; /* when it last began to close its links: see kw_marks_loss_since() */
    struct kw_refusal refusal;
    struct kw_handshakes handshakes;
    struct kw_rtt rtt; /* for read-from nearest */
    char alias[300];   /* name:port in redirects, or "" */
    char last_error[96];
    struct kw_node_errors errors; /* not logged yet */
    struct kw_histogram times;    /* from send to reply, excluding blocking commands */
    struct kw_table_node entry;   /* in worker->routes.nodes_by_addr */
};

/* Callbacks for the owner of a private link. Each may be NULL. */
struct kw_link_owner {
    /* Receives a complete push frame, which is cleared on return. */
    void (*pushed)(struct kw_link *link, struct kw_outq *frame);
    /* Receives an error that belongs to no request in flight. */
    void (*on_error)(struct kw_link *link, const char *text, size_t len);
    /* Receives any other unsolicited reply, which is cleared on return. */
    void (*replied)(struct kw_link *link, const struct kw_outq *reply);
    /* Called when a KW_LINK_PUSH link has its CLIENT ID. */
    void (*ready)(struct kw_link *link);
    /* Called with a request whose final reply has arrived, if its client has CLIENT TRACKING or no longer waits. */
    void (*answered)(struct kw_link *link, struct kw_request *req);
    /* Called when the link closes. It is freed at the end of the loop iteration. */
    void (*lost)(struct kw_link *link);
    /* The link serves many clients, so it may use the node's reserve: see link_login.h. */
    bool is_shared;
};

/* link.c has the transitions. The last two states are final, and the link is freed after this loop iteration. */
enum kw_link_state {
    KW_LINK_QUEUED,     /* it waits for other handshakes with its node to finish */
    KW_LINK_CONNECTING, /* including the TLS handshake */
    KW_LINK_LOGGING_IN, /* see link_login.h */
    KW_LINK_READY,      /* requests are written */
    KW_LINK_CLOSED,     /* the node may have run some requests */
    KW_LINK_FAILED,     /* it never connected, or the node had no room for it */
};

enum kw_touch_mode { KW_TOUCH_DEFAULT, KW_TOUCH_DISABLED, KW_TOUCH_UNKNOWN };

/* See family_check.h. */
struct kw_link_families {
    uint64_t serial;          /* the replica has at least these key families */
    uint64_t checking_serial; /* of the check that is in flight, or 0 */
    bool is_unsupported;      /* the node lacks the module, and has rejected a tag */
};

struct kw_link_scripts {
    struct kw_script_set loaded;    /* through this link */
    struct kw_script_set libraries; /* likewise, into the function runner: see function_preload.h */
    bool has_runner;
    uint64_t killed_us; /* when SCRIPT KILL was last sent; see long_scripts.c */
    bool seeded;        /* the link has seeded the node's math.random: see script_seed.h */
};

struct kw_link_setup {
    struct kw_request *rejected; /* owned list of the commands to resend to a busy node */
    bool is_late;                /* some were rejected at first, so some requests ran without them */
};

struct kw_link {
    struct kw_stream stream;
    struct kw_worker *worker;
    struct kw_node *node;           /* borrowed; NULL when the node is gone */
    struct kw_link *prev, *next;    /* node->all */
    LIST_ENTRY(kw_link) pool_entry; /* in node->idle_private if idle_since_us is set, or node->lent if `borrower` is */
    uint64_t borrower;              /* ID of the last client that borrowed it; 0: it is not for borrowing */
    struct kw_link *dirty_next;
    enum kw_link_kind kind;
    enum kw_link_state state;
    struct kw_login *login;         /* owned; NULL once the login is complete */
    struct kw_outq out;             /* the bytes of the current batch */
    struct kw_dial *dial;           /* while it connects */
    struct kw_request *head, *tail; /* in flight, in order of their replies */
    struct kw_request *streaming;   /* borrowed; its bytes are still arriving from the client */
    uint64_t enqueued;              /* total bytes ever queued */
    struct kw_link_setup setup;
    struct kw_reply_counts *counts; /* owned; for the next reply with subscriber counts: see pubsub/publish_count.c */
    struct kw_link_batch batch;
    struct kw_link_seals seals;
    struct kw_key_locks locks;
    struct kw_marks marks;
    struct kw_reply_scanner scan;
    const struct kw_link_owner *owner; /* NULL: none */
    void *owner_ref;                   /* borrowed; the owner's context */
    struct kw_link_scripts scripts;
    struct kw_outq push;     /* the pushed frame being received */
    uint64_t node_client_id; /* CLIENT ID on the node; 0: unknown */
    uint32_t run;            /* identifies the node's process; 0: unknown. See node_history.h */
    uint32_t identity;       /* the start of the ID of the node that has the address; 0: unknown */
    struct kw_link_families families;
    uint64_t connect_deadline_us;
    TAILQ_ENTRY(kw_link) queued_entry; /* in node->handshakes.waiting while it is QUEUED */
    uint64_t last_read_us;
    uint64_t resumed_us; /* when a delay was last not the node's fault, such as a pause; 0: never */
    uint64_t idle_since_us;
    uint64_t blocked_since_us;    /* when the socket buffer filled up; 0: not full */
    unsigned credentials_version; /* credentials version at login */
    uint32_t repeated;            /* requests in flight that may time out before earlier ones */
    uint8_t resp;                 /* RESP version for the next request */
    uint8_t touch;                /* enum kw_touch_mode, for the next command */
    bool mixes_protocols;         /* see kw_link_match_protocol() */
    bool has_permit;              /* it counts in node->handshakes.running */
    bool retiring;                /* close it once nothing is in flight */
    bool unwanted;                /* closed for a disconnect or a connection limit, not a node failure */
    bool needs_wake;              /* nothing has been written since the last read */
    bool dirty;
    bool paused; /* backpressure: the client whose reply is next is slow */
    bool held;   /* blocked by a long-running script at its head */
};

static inline bool kw_link_is_closing(const struct kw_link *link) {
    return link->state >= KW_LINK_CLOSED;
}

/* Stays true after the link has closed. */
static inline bool kw_link_has_connected(const struct kw_link *link) {
    return link->state >= KW_LINK_LOGGING_IN && link->state <= KW_LINK_CLOSED;
}

static inline bool kw_link_is_admin(const struct kw_link *link) {
    return link->kind == KW_LINK_ADMIN || link->kind == KW_LINK_ADMIN3;
}

static inline bool kw_link_is_replica(const struct kw_link *link) {
    return link->kind == KW_LINK_REPLICA || link->kind == KW_LINK_REPLICA3;
}

/* Returns true if no request is in flight, and no reply waits to be confirmed. */
static inline bool kw_link_is_idle(const struct kw_link *link) {
    return !link->head && !kw_link_seals_have_waiters(&link->seals);
}

/* Returns how many of the queued bytes have not been handed to the socket. */
static inline size_t kw_link_unsent_bytes(const struct kw_link *link) {
    return link->batch.ended.bytes + link->out.bytes;
}

/* Callbacks from links into request/. The table is in request/receive/link_events.c. */
struct kw_link_user {
    /* Processes bytes from the node. Returns false on a protocol error. */
    bool (*received)(struct kw_link *link, struct kw_chunk *chunk, size_t len);
    /* Retries or fails the requests in flight on a lost link. */
    void (*lost)(struct kw_link *link, const char *why);
    /* Ends the wait of a client's request: see link_seals.h. `doubt` is NULL if its reply is confirmed. */
    void (*confirmed)(struct kw_link *link, struct kw_request *req, const struct kw_seal_doubt *doubt);
    /* Checks the deadlines of requests in flight, about ten times per second. */
    void (*tick)(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);
};
extern const struct kw_link_user kw_link_user;

void kw_link_pool_close_node(struct kw_node *node, const char *why);

/* Returns a shared link, or NULL while the node is unreachable (see node->last_error). */
struct kw_link *kw_link_pool_pick(struct kw_node *node, enum kw_link_kind kind, uint64_t client_id);
/*
 * Like kw_link_pool_pick(), but returns a link on which no other client has a request in flight. A command with
 * KW_TRAIT_SUSPENDS would delay them all. Its client's later requests use the same link, so they stay pipelined and in
 * order. If the node or the proxy has no room for another link, returns a shared one.
 */
struct kw_link *kw_link_pool_borrow(struct kw_node *node, enum kw_link_kind kind, const struct kw_request *req);
/* Like kw_link_pool_pick(), for a client's request. Picks the kind that matches the request's protocol. */
static KW_INLINE struct kw_link *kw_link_pool_pick_for(struct kw_node *node, const struct kw_request *req,
                                                       enum kw_link_kind resp2, enum kw_link_kind resp3) {
    uint64_t id = req->pipeline->id;
    if (KW_UNLIKELY(req->pipeline->borrows))
        return kw_link_pool_borrow(node, req->plan.flags & KW_REQF_RESP3 ? resp3 : resp2, req);
    return req->plan.flags & KW_REQF_RESP3 ? kw_link_pool_pick(node, resp3, id) : kw_link_pool_pick(node, resp2, id);
}
/*
 * Returns a link for a periodic query of a primary's module, or NULL. A node that has owed a reply for `stalled_us` is
 * skipped, so that the queries do not pile up.
 */
struct kw_link *kw_link_pool_pick_for_sweep(struct kw_node *node, uint64_t stalled_us);
/* Returns true if a client that can do without a private link may take one, because no other would have to wait. */
bool kw_link_pool_has_plenty(struct kw_node *node);
/* Counts the node's connections again for that, at most once per second. */
void kw_link_pool_recount(struct kw_node *node);
/* Returns an idle or new private link that uses `resp`, or NULL. Release it with kw_link_pool_put_private(). */
struct kw_link *kw_link_pool_get_private(struct kw_node *node, int resp);
void kw_link_pool_put_private(struct kw_link *link);
/* Opens a private link outside the pool, which the caller closes. Returns NULL while the node is unreachable. */
struct kw_link *kw_link_pool_new_owned(struct kw_node *node, const struct kw_link_owner *owner, void *owner_ref);
/* Opens a link for pushes, which the caller closes. Returns NULL while the node is unreachable. */
struct kw_link *kw_link_pool_new_push(struct kw_node *node, const struct kw_link_owner *owner, void *owner_ref);

/*
 * Queues a request and puts it in flight. `bytes` is a small frame, which is copied once and shared with the request,
 * or NULL to send req->frame. Returns 0 or KW_ENOMEM.
 */
int kw_link_request_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);
/* Does the same, but the node rejects the request if it has rejected one in that slot that is still unread. */
int kw_link_request_send_follower(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);
/*
 * Queues CLIENT NO-TOUCH if the connection is in the other mode. Clients in both modes share a connection, so
 * kw_link_request_send() does this for each request. Call it directly before a MULTI. Returns 0 or KW_ENOMEM.
 */
int kw_link_set_no_touch(struct kw_link *link, bool no_touch);
/*
 * Queues HELLO if tracking clients of both protocols share the connection, and it has the other one. As with the mode
 * above, call it directly only before a MULTI. Returns 0 or KW_ENOMEM.
 */
int kw_link_match_protocol(struct kw_link *link, const struct kw_request *req);
/* Queues a copy of a RESP frame as an internal request: see internal_request.h. */
int kw_link_send_internal(struct kw_link *link, const struct kw_reply_handler *handler, const char *bytes, size_t len);
/* Queues ASKING if the request was redirected by -ASK. Returns 0 or KW_ENOMEM. */
int kw_link_send_asking(struct kw_link *link, const struct kw_request *req);
/* Queues bytes without a request to receive a reply. Returns 0 or KW_ENOMEM. */
int kw_link_send_untracked(struct kw_link *link, const char *bytes, size_t len);
/* Puts a streamed request in flight. Its bytes follow through kw_link_send_bytes(). */
void kw_link_await(struct kw_link *link, struct kw_request *req);
/* Queues more bytes of a request, by reference if they are many. The caller marks the link as dirty. */
int kw_link_send_bytes(struct kw_link *link, struct kw_chunk *chunk, size_t off, size_t len);

/* Returns how long the node has sent nothing while a reply is due. A request must be in flight. */
uint64_t kw_link_stalled_us(const struct kw_link *link, uint64_t now_us);

void kw_link_mark_dirty(struct kw_link *link);
void kw_link_io_flush_all(struct kw_worker *worker);
/* Call periodically while replies are awaited: see base/resp/wake.h. Never closes the link. */
void kw_link_wake(struct kw_link *link);

/* Closes the link. Its requests in flight are retried or failed. */
void kw_link_close(struct kw_link *link, const char *why);
/* Closes a private link whose client has disconnected, without counting a node failure. */
void kw_link_close_abandoned(struct kw_link *link);

/* Closes the link once nothing is in flight. */
void kw_link_pool_retire(struct kw_link *link);

/* Pauses or resumes reading. A link pauses while its only client is backlogged, unless it carries pushes. */
void kw_link_check_pause(struct kw_link *link);
void kw_link_pool_recheck_paused(struct kw_worker *worker);

/* Checks connect and request deadlines. Call it about ten times per second. */
void kw_link_pool_tick(struct kw_worker *worker);
void kw_link_pool_close_all(struct kw_worker *worker);
