/*
 * A client's pipeline: its outstanding requests and unsent replies. This is the only view of a client that request/ and
 * upstream/ have. It is embedded in struct kw_session. Worker thread only.
 *
 *   queue    all requests, in reply order
 *   order    the requests for nodes, in arrival order; proxy/order/ uses it to decide which may be sent
 */
#pragma once

#include "base/net/address.h"
#include "base/outq.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/durability.h"
#include "proxy/core/written.h"
#include "proxy/order/state.h"

struct kw_link;
struct kw_request;
struct kw_waiter;
struct kw_watch_set;
struct kw_worker;

/* The CLIENT CACHING setting for the current command. */
enum kw_caching { KW_CACHING_UNSET, KW_CACHING_YES, KW_CACHING_NO };

/* A large value that is streamed from the client to its node. */
struct kw_upload {
    struct kw_request *request; /* borrowed; NULL: further bytes are dropped */
    bool open;                  /* the link accepts bytes now */
    bool needs_tag;             /* the next bytes start the command, which the node must return if it rejects it */
    size_t sent;                /* bytes of the command forwarded so far */
};

/* Rarely used fields. The session allocates them on first use. */
struct kw_pipeline_cold {
    struct kw_outq pushes;          /* push frames deferred until the current reply ends */
    struct kw_link *watch_link;     /* borrowed while the client watches keys; see request/watch/watch.h */
    int watch_slot;                 /* slot of the watched keys; -1: none */
    bool watch_lost;                /* the node may have missed a change, for example because the link was lost */
    bool watched_may_exist;         /* not all keys in `watched` are known to have been missing */
    uint64_t watch_since_us;        /* when the first of the open watches began; 0: unknown */
    struct kw_watch_set *watch_set; /* owned; replaces watch_link when the keys span slots */
    struct kw_str watched;          /* owned; the watched keys in RESP, unless watch_set has them */
    struct kw_outq *capture;        /* borrowed; captures the replies; see multi/non_atomic.h */
    bool cut_off;            /* `on-outage close` withholds the next reply, and closes it once `out` is written */
    bool restricted_scripts; /* it has run rewritten scripts or functions; see scripting/rewrite.h */
};

struct kw_pipeline {
    struct kw_worker *worker;       /* borrowed */
    struct kw_pipeline *dirty_next; /* in worker->clients.dirty */
    struct kw_pipeline_cold *cold;  /* owned by the session; usually NULL */
    struct kw_upload *upload;       /* owned by the session; usually NULL */
    struct kw_waiter *waiter;       /* owned; set during a blocking command; see request/blocking/wait_queue.h */
    struct kw_outq out;             /* replies that are ready to write */
    struct kw_request *queue_head, *queue_tail;
    struct kw_order_queue order;
    struct kw_written written;
    uint64_t id;                     /* CLIENT ID */
    size_t held_bytes;               /* size of the replies that wait for earlier ones */
    uint32_t inflight;               /* requests in `queue` */
    uint32_t reply_avg;              /* moving average of the reply size; limits the requests in flight */
    uint8_t caching;                 /* enum kw_caching */
    uint8_t database;                /* set by SELECT */
    uint8_t ns;                      /* namespace number of its keys; 0: names are stored unchanged */
    uint8_t consistency;             /* its ACL user's enum kw_consistency; see core/consistency.h */
    struct kw_durability durability; /* that its ACL user requires */
    bool dirty : 1;                  /* it is in worker->clients.dirty */
    bool borrows : 1;                /* its requests use links of their own: see kw_link_pool_borrow() */
    bool blocked : 1;                /* it waits for keys of several slots: see txn/blocking/wait.h */
    bool lacks_shards : 1; /* the current command has not run, because no shard is known: see kw_fan_out_broadcast() */
    bool awaited_shards : 1;    /* it has already waited for one */
    bool resp3 : 1;             /* the client speaks RESP3 */
    bool reply_off : 1;         /* CLIENT REPLY OFF */
    bool reply_skip : 1;        /* CLIENT REPLY SKIP applies to the current command */
    bool tracking : 1;          /* CLIENT TRACKING is on */
    bool caches : 1;            /* with `tracking`: it applies to the current command */
    bool hides_own_writes : 1;  /* with `tracking`: NOLOOP is on */
    bool has_more_input : 1;    /* another command follows the current one in the bytes that have arrived */
    bool no_touch : 1;          /* CLIENT NO-TOUCH is on */
    bool stalls_link : 1;       /* a link is paused until this client reads */
    bool leaving : 1;           /* a drain closes it between requests; see kw_flow_control_is_leaving() */
    bool writes_lost : 1;       /* one of its writes may be lost, and WAIT has not reported that yet */
    bool has_outdated : 1;      /* the queue may have an outdated request; see families/replay.h */
    bool opts_out_of_order : 1; /* KEYWAY CONSISTENCY PER-SLOT */
    bool is_detached : 1;       /* it has no client: see request/blocking/requeue.h */
    bool close_after_reply : 1;
    bool input_closed : 1; /* no more input will be read */
    bool closing : 1;      /* no more output will be sent */
};

static inline bool kw_pipeline_is_cut_off(const struct kw_pipeline *pipeline) {
    return pipeline->cold && pipeline->cold->cut_off;
}

/* Callbacks from the lower layers into a client's session. The table is in session/session.c. */
struct kw_pipeline_client {
    /* Returns a pipeline without a client or a user, for silent requests. The caller must close it. */
    struct kw_pipeline *(*open_detached)(struct kw_worker *worker);
    /* Queues and sends the only request of such a pipeline, which may complete at once. */
    void (*send_detached)(struct kw_pipeline *pipeline, struct kw_request *req);
    /* Closes the client and drops its unsent replies. */
    void (*close)(struct kw_pipeline *pipeline);
    /* Sets `cut_off` and returns true if the client is to be closed instead of getting this error reply. */
    bool (*cuts_off)(struct kw_pipeline *pipeline, const char *error, size_t len);
    /* Returns true if the client has disconnected, even while reading is paused. */
    bool (*is_disconnected)(const struct kw_pipeline *pipeline);
    /* Resumes processing the client's commands after a wait. */
    void (*resume)(struct kw_pipeline *pipeline);
    /* True while the client has too many unread replies. */
    bool (*is_backlogged)(const struct kw_pipeline *pipeline);
    /* Called before each piece of a blocking command's reply is sent. `first` marks the start of the reply. */
    void (*blocked_piece)(struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len, bool first);
    /* Moves the pieces so far to req->reply. Returns false if some are gone. */
    bool (*reclaim_reply)(struct kw_request *req);
    /* Frees req->place. The client may be gone. */
    void (*free_place)(struct kw_request *req);
    /* Writes the replies that reference the read buffer, so that it can be reused while still in the CPU cache. */
    void (*release_read_buffer)(struct kw_worker *worker);
    /* Return the client's name (borrowed, "" if unset), that of its ACL user (borrowed) and its address. */
    const char *(*name)(const struct kw_pipeline *pipeline);
    const char *(*user)(const struct kw_pipeline *pipeline);
    union kw_address (*address)(const struct kw_pipeline *pipeline);
};
extern const struct kw_pipeline_client kw_pipeline_client;

/* Schedules the pipeline for the end of this loop iteration, to write replies and retry parked requests. */
void kw_pipeline_wake(struct kw_pipeline *pipeline);
