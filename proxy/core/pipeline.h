/*
 * The pipeline of one client: its requests that are not answered yet, and the
 * replies that may leave. This is all that request/ and upstream/ know of a
 * client. It is a part of struct kw_session and is freed with it.
 *
 *   queue    every request, in the order in which the replies must leave
 *   active   the requests that go to nodes, in order of arrival; request/order.c judges by it what may be sent
 *
 * Worker's thread.
 */
#ifndef KW_PROXY_CORE_PIPELINE_H
#define KW_PROXY_CORE_PIPELINE_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/buffer.h"
#include "base/str.h"

struct kw_link;
struct kw_node;
struct kw_request;
struct kw_watch_set;
struct kw_worker;

/* What CLIENT CACHING has said for the command that is being handled. */
enum kw_caching { KW_CACHING_UNSAID, KW_CACHING_YES, KW_CACHING_NO };

/* A large value that flows from the client to its node without being kept. */
struct kw_upload {
    struct kw_request *request; /* borrowed; NULL: further bytes are dropped */
    bool open;                  /* the link accepts bytes now */
    bool discard;               /* the request does not keep the bytes, so it fails if a lock rejects it */
    size_t sent;                /* bytes of the command itself that have been passed on */
};

/* Fields that few clients need. The session allocates them when the first of them is used. */
struct kw_pipeline_rare {
    struct kw_outq pushes;      /* pushed frames that wait for the end of the reply being sent */
    struct kw_link *watch_link; /* borrowed while the client watches keys; see request/watch.h */
    int watch_slot;             /* slot of the watched keys; -1: none */
    bool watch_lost;            /* the link that watched them was lost, or EXEC has to answer nil for another reason */
    struct kw_watch_set *watch_set; /* own; replaces watch_link once the watched keys are in several slots */
    struct kw_str watched;          /* own; the names of the watched keys in RESP, if cross-slot is on */
    struct kw_outq *gathers;        /* borrowed; receives the replies instead of the client. See txn/non_atomic.h. */
    bool restricted_scripts;        /* the client has run some: see commands/acl/scripts.h */
};

struct kw_pipeline {
    struct kw_worker *worker;       /* borrowed */
    struct kw_pipeline *dirty_next; /* in worker->clients.dirty */
    struct kw_pipeline_rare *rare;  /* the session's; NULL mostly */
    struct kw_upload *upload;       /* the session's; NULL mostly */
    struct kw_outq out;             /* replies that may leave */
    struct kw_request *queue_head, *queue_tail;
    struct kw_request *active_head, *active_tail;
    uint64_t id;            /* the client's number, for CLIENT ID */
    size_t held_bytes;      /* of replies that wait for earlier ones */
    uint32_t irregular_at;  /* place in worker->dispatch.irregular, from 1; 0: no request is parked */
    uint32_t pass_due_ms;   /* when parked requests are tried again, if nothing brings that about before */
    uint32_t route_seq;     /* worker->routes.seq when nothing was in flight */
    uint32_t inflight;      /* requests in `queue` */
    uint32_t parked;        /* requests in `active` that wait to be sent */
    uint32_t multikey;      /* requests in `active` with several keys: later ones of their slot may have to wait */
    uint32_t writes;        /* requests in `active` that write: a later PUBLISH waits for them */
    uint32_t reply_avg;     /* bytes of a reply, moving average: limits how many requests are in flight */
    uint32_t gave_up_ms;    /* when request-timeout last ended one of its requests */
    uint16_t pass_pause_ms; /* between two tries of parked requests; doubles while nothing can be sent */
    uint8_t caching;        /* enum kw_caching */
    uint8_t database;       /* what SELECT has chosen */
    uint8_t bundle_hopes;   /* > 0: commands with several keys wait for the end of the turn: others may come, too */
    uint8_t space;          /* whose names its keys have: see kw_space_number(). 0: they are stored as they are */
    uint8_t retry_window;   /* how many requests that a lock has rejected may be in flight again */
    bool dirty : 1;         /* it is in worker->clients.dirty */
    bool needs_pass : 1;    /* parked requests are to be tried at the end of the turn */
    bool hold : 1;          /* a request runs alone on a private link: later ones wait */
    bool blocked : 1;       /* it waits for keys of several slots: see txn/blocking_wait.h */
    bool wait_idle : 1;     /* the next command waits until everything before it has been answered */
    bool resp3 : 1;         /* the client speaks RESP3 */
    bool reply_off : 1;     /* CLIENT REPLY OFF */
    bool reply_skip : 1;    /* CLIENT REPLY SKIP: the command being handled is not answered */
    bool tracking : 1;      /* CLIENT TRACKING is on: see kw_pipeline_client.own_link */
    bool no_touch : 1;      /* CLIENT NO-TOUCH is on */
    bool stalls_link : 1;   /* a link is paused until this client reads */
    bool close_after_reply : 1;
    bool ended : 1;   /* the client has sent all it will, or nothing more is received from it */
    bool closing : 1; /* the client is being closed: nothing is sent to it any more */
};

/* What the folders below session/ ask of a client's session. The table is in proxy/callbacks.c. */
struct kw_pipeline_client {
    /* Closes the client: replies that have not left are dropped. */
    void (*close)(struct kw_pipeline *pipeline);
    /* Whether the client has closed its side, even if nothing is read from it now. */
    bool (*has_left)(const struct kw_pipeline *pipeline);
    /* The client may go on sending: what it had to wait for is over. */
    void (*resume)(struct kw_pipeline *pipeline);
    /* True while the client has too many unread replies. */
    bool (*is_behind)(const struct kw_pipeline *pipeline);
    /* The link to `node` for a client with CLIENT TRACKING; NULL while there is none. */
    struct kw_link *(*own_link)(struct kw_pipeline *pipeline, struct kw_node *node);
    /* Sends an invalidation to a client with CLIENT TRACKING. `frame` is a RESP3 push as a node writes it. */
    void (*invalidate)(struct kw_pipeline *pipeline, const char *frame, size_t len);
    /* A piece of the reply to a blocking command is about to go to the client. `first`: it begins the reply. */
    void (*blocked_piece)(struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len, bool first);
    /*
     * req->reply holds a node's whole reply to PUBLISH. Replaces it by the number of receivers that a single Redis
     * would answer.
     */
    void (*published)(struct kw_link *link, struct kw_request *req);
    /* req->reply is about to leave, for a client with `restricted_scripts`. */
    void (*script_reply)(struct kw_pipeline *pipeline, struct kw_request *req);
    /* Returns true if the error reply to a wrapped script has started a transaction, which completes `req`. */
    bool (*resume_script)(struct kw_request *req, const char *error, size_t len);
    /* The client's name, borrowed, "" for none; and its address, 0 or an error of libuv. */
    const char *(*name)(const struct kw_pipeline *pipeline);
    int (*address)(const struct kw_pipeline *pipeline, struct sockaddr *addr, int *addr_size);
};
extern const struct kw_pipeline_client kw_pipeline_client;

/* Has the worker look at the pipeline at the end of the loop turn: replies leave, parked requests are tried. */
void kw_pipeline_wake(struct kw_pipeline *pipeline);

#endif
