/*
 * A request: one command of a client on its way to a node and back, or one part
 * of a split command. It belongs to one worker.
 *
 *   NEW -> PARKED -> INFLIGHT -> DONE      (PARKED <-> INFLIGHT on redirects; most requests skip PARKED)
 *                       |          ^
 *                       +-> REPLICATING    (durable writes: see request/durable.h)
 *
 * A parked request waits to be sent, or to be sent again. A client's commands
 * are linked in pipeline->queue, in the order in which their replies must
 * leave. All that goes to nodes, parts included, is linked in pipeline->active
 * in order of arrival.
 */
#ifndef KW_PROXY_CORE_REQUEST_H
#define KW_PROXY_CORE_REQUEST_H

#include <stdbool.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/buffer.h"
#include "cluster/catalog/command.h"

struct kw_worker;
struct kw_pipeline;
struct kw_link;
struct kw_node;
struct kw_group;
struct kw_leader_call;
struct kw_blocked_place;
struct kw_reply_handler;

/*                 name      may be followed by */
#define KW_REQUEST_STATES(X)                                                                                           \
    X(NEW, BIT(PARKED) | BIT(INFLIGHT) | BIT(DONE))                                                                    \
    X(PARKED, BIT(INFLIGHT) | BIT(DONE))                                                                               \
    X(INFLIGHT, BIT(PARKED) | BIT(REPLICATING) | BIT(DONE))                                                            \
    X(REPLICATING, BIT(DONE))                                                                                          \
    X(DONE, 0)

enum kw_request_state {
#define X(name, next) KW_REQ_##name,
    KW_REQUEST_STATES(X)
#undef X
};

enum kw_request_flag {
    KW_REQF_READONLY = 1 << 0,     /* a read: it may be sent again */
    KW_REQF_INTERNAL = 1 << 1,     /* sent by the proxy itself (HELLO, ASKING): `handler` gets its reply */
    KW_REQF_EXCLUSIVE = 1 << 2,    /* runs alone, on a private link */
    KW_REQF_STREAMED = 1 << 3,     /* its bytes flow through and are not kept: it cannot be sent again */
    KW_REQF_REPLYING = 1 << 4,     /* part of its reply has gone to the client already */
    KW_REQF_CLOSE = 1 << 5,        /* the client is closed after its reply */
    KW_REQF_ANY_SLOT = 1 << 6,     /* concerns all slots: no later request of the client overtakes it */
    KW_REQF_SCRIPT = 1 << 7,       /* runs a script or function, which may answer any error text */
    KW_REQF_SHARD = 1 << 8,        /* meant for the shard of `target`: it follows the shard to a new primary */
    KW_REQF_LOCAL = 1 << 9,        /* answered by the proxy itself */
    KW_REQF_UNBOUNDED = 1 << 10,   /* blocks as long as its own timeout says: see blocking.h */
    KW_REQF_ASYNC = 1 << 11,       /* completed later by other code, even when its client has left */
    KW_REQF_MULTIKEY = 1 << 12,    /* has several keys: the node may refuse it (TRYAGAIN) and yet run a later one */
    KW_REQF_SILENT = 1 << 13,      /* the reply is dropped: CLIENT REPLY OFF or SKIP, or an unimportant error */
    KW_REQF_QUEUE_ERROR = 1 << 14, /* a node refused a command queued in MULTI: `reply` holds the error */
    KW_REQF_RESP3 = 1 << 15,       /* the node is to answer in RESP3 */
    KW_REQF_CACHING_YES = 1 << 16, /* CLIENT CACHING goes in front of it */
    KW_REQF_CACHING_NO = 1 << 17,
    KW_REQF_EVALSHA = 1 << 18,   /* it calls a script by digest, or is a transaction with scripts */
    KW_REQF_ABANDONED = 1 << 19, /* its client left while it blocked: see abandoned.h */
    KW_REQF_DOUBT = 1 << 20,     /* it was sent and its link was lost: it may have run */
    KW_REQF_ADMIN = 1 << 21,     /* goes by a link of the configured user: see upstream/login.h */
    KW_REQF_RUN = 1 << 22,       /* what it means depends on the node's process: see upstream/node_run.c */
    KW_REQF_WATCH = 1 << 23,     /* WATCH, or EXEC behind it: goes by the link that watches */
    KW_REQF_PUBLISH = 1 << 24,   /* its reply counts receivers: see publish.h */
    KW_REQF_DURABLE = 1 << 25,   /* a write that replicas must have: see request/durable.h */
    KW_REQF_NAMES = 1 << 26,     /* its reply may contain key names: see request/names.h */
    KW_REQF_FCALL = 1 << 27,     /* a transaction that calls functions */
    KW_REQF_RUNS_SCRIPTS = KW_REQF_SCRIPT | KW_REQF_EVALSHA, /* a mask */
};

/* Whether a script may run only at a node that has all of its slot: see request/bundle.h. */
enum kw_guard {
    KW_GUARD_NONE,
    KW_GUARD_WANTED,
    KW_GUARD_SPARED, /* this once it goes without one */
};

/* What a fenced request carries, which determines the form of its reply: see request/fence.h. */
enum kw_fenced { KW_FENCED_NO, KW_FENCED_COMMAND, KW_FENCED_TRANSACTION, KW_FENCED_GATE_ONLY };

/* The bytes of a command: one contiguous piece, or a queue when it has large arguments. */
struct kw_frame {
    struct kw_chunk *chunk; /* one reference; NULL when `rest` has everything or nothing is kept */
    size_t off;
    size_t len;
    struct kw_outq rest;
};

/* In the frame of a request with `wrapped_script`, the client's own call starts at this argument. */
enum { KW_WRAPPED_CALL_ARG = 8 };

struct kw_request {
    struct kw_request *queue_next;
    union {
        struct {
            struct kw_request *active_prev, *active_next;
        };
        struct { /* with KW_REQF_INTERNAL: see upstream/internal.h */
            const struct kw_reply_handler *handler;
            void *context; /* borrowed; for the handler */
        };
    };
    struct kw_request *link_next;
    struct kw_pipeline *pipeline; /* borrowed; NULL once the client is gone */
    struct kw_request *parent;    /* borrowed; set for a part */
    struct kw_group *group;       /* own; set for a request in parts */
    struct kw_link *link;         /* borrowed; where it is in flight, or REPLICATING */
    struct kw_node *target;       /* borrowed; a node that a redirect or a broadcast names, else NULL */
    const struct kw_command *cmd;
    struct kw_blocked_place *place; /* own; set for a blocking command that has met a lock: see blocked_order.h */
    struct kw_frame frame;
    struct kw_outq reply;
    uint64_t start_us; /* when it was parsed */
    uint64_t sent_us;  /* when it was handed to the link */
    uint64_t retry_us; /* PARKED: it is not sent before this time */
    uint64_t link_end; /* how many bytes the link had queued in all, with its last one */
    union {
        uint64_t until_us; /* with KW_REQF_UNBOUNDED: when its own timeout ends; 0: not known, UINT64_MAX: never */
        struct kw_leader_call *fence_query; /* with `fence`: borrowed; set while the token is being verified */
    };
    uint32_t reply_bytes;
    union {
        uint32_t part_index; /* of a part */
        uint32_t script_use; /* of a call of a script: see lua/registry/stats.h */
    };
    uint32_t skip_total; /* replies in front of the one that counts: to MULTI and to what was queued */
    uint32_t skip;       /* how many of these are still to come */
    uint32_t flags;
    uint32_t moment;  /* of a PUBLISH: see receivers.h; of an EVALSHA: see scripts.h */
    uint32_t arrival; /* worker->dispatch.arrivals when it became active */
    int16_t slot;     /* -1: any primary will do */
    uint8_t state;
    uint8_t attempts;
    bool ask;            /* it is sent to `target` behind an ASKING */
    bool overtaken;      /* a later request for the same key ran while this one was refused */
    bool later_inflight; /* PARKED: a later request of its slot is still at a node */
    /* See request/locked.h. */
    uint8_t lock_waits;         /* how often the module has rejected it while it was first in its slot */
    bool follows : 1;           /* it was last sent with a KW.AFTER tag */
    bool rejected : 1;          /* the module has rejected it, possibly only to keep it in order */
    bool watches_locks : 1;     /* a nil reply to its EXEC is a rejection */
    bool unblock_requested : 1; /* this proxy has asked the node to end it with -UNBLOCKED */
    bool wrapped_script : 1;    /* it calls a script inside the cross-slot runtime: see txn/cross_slot.h */
    bool sets_seed : 1;         /* it runs a script that may call math.randomseed: see upstream/script_seed.h */
    bool has_call : 1;          /* `frame` is never sent. It has the client's arguments for SLOWLOG */
    char reply_type;            /* first byte of the reply */
    uint8_t space;              /* whose names the frame has: see cluster/keyspace/namespace.h */
    uint8_t guard;              /* enum kw_guard */
    uint8_t replicas;           /* with KW_REQF_DURABLE: how many must have what it writes */
    uint8_t fence;              /* enum kw_fenced */
};

/*
 * The parts of a request that was split by slot or sent to every primary. The request itself, their parent, waits in
 * pipeline->queue. When the last part is done, a merge function makes the parent's reply from theirs. See
 * request/group.h.
 */
struct kw_group {
    struct kw_request **parts; /* stored behind this struct; NULL where a part was freed with its client */
    uint32_t part_count;
    uint32_t pending;
    uint32_t *key_part;       /* stored behind `parts`: which part has the nth key of the command (MGET) */
    uint32_t key_count;       /* 0: `key_part` is not needed */
    bool tolerant;            /* `merge` deals with failed parts; otherwise their error is the reply */
    struct kw_request *cause; /* borrowed; the blocking part that failed, for which the others were ended */
    void *context;            /* own; freed by free_context */
    void (*free_context)(void *context);
    /* Sets the parent's reply. True: the parent is complete; false: other code completes it later. */
    bool (*merge)(struct kw_worker *worker, struct kw_request *parent);
};

/* Makes a group with room for `part_count` parts and for the part of each of `key_count` keys. */
struct kw_group *kw_group_new(uint32_t part_count, uint32_t key_count);
void kw_group_free(struct kw_worker *worker, struct kw_group *group);
/* The protocol in which the client expects the reply: 2 or 3. */
static inline int kw_request_resp(const struct kw_request *req) {
    return req->flags & KW_REQF_RESP3 ? 3 : 2;
}

/* Prefetches the request that is needed next: a long pipeline does not fit the processor's caches. NULL is allowed. */
static inline void kw_request_prefetch(const struct kw_request *req) {
    if (!req) return;
    enum { CACHE_LINE = 64 };
    for (size_t at = 0; at < sizeof(*req); at += CACHE_LINE) __builtin_prefetch((const char *)req + at, 1);
}

/* Takes a request from the worker's free list. Ends the process when memory is gone. */
struct kw_request *kw_request_new(struct kw_worker *worker);
/* Frees requests that were not needed since the last call, but for a reserve. To be called every few seconds. */
void kw_request_trim(struct kw_worker *worker);
/* Frees worker->requests. Call it after the last request is freed, and before worker->pool is. */
void kw_request_pool_deinit(struct kw_worker *worker);
/* Frees the request and all that it owns. It must not be in any list. */
void kw_request_free(struct kw_worker *worker, struct kw_request *req);

/* Moves the request to `state`, checked against the table. */
void kw_request_move(struct kw_request *req, enum kw_request_state state);

/* PUBLISH or SPUBLISH. Receivers may look at once for what was written before, so it waits for these writes. */
static inline bool kw_request_is_message(const struct kw_request *req) {
    return req->flags & KW_REQF_PUBLISH && req->skip_total == 0;
}

/* A write: a later message may tell of it. */
static inline bool kw_request_is_write(const struct kw_request *req) {
    return !(req->flags & KW_REQF_READONLY) && !kw_request_is_message(req);
}

/* Size of the command on the wire, bytes. */
static inline size_t kw_frame_bytes(const struct kw_frame *frame) {
    return frame->len + frame->rest.bytes;
}

/* Returns the bytes in frame->chunk, which may be none. */
static inline struct kw_arg kw_frame_chunk(const struct kw_frame *frame) {
    return frame->chunk ? (struct kw_arg){frame->chunk->data + frame->off, frame->len} : (struct kw_arg){"", 0};
}

/* Returns the frame up to its first large argument. `data` is NULL if the frame was not kept. */
static inline struct kw_arg kw_frame_head(const struct kw_frame *frame) {
    const struct kw_seg *first = frame->rest.head;
    if (frame->chunk) return kw_frame_chunk(frame);
    return first ? (struct kw_arg){first->chunk->data + first->off, first->len} : (struct kw_arg){NULL, 0};
}

/*
 * Sets `*argv` to the arguments of the request's first command, which borrow from its frame. The caller frees the
 * array. Returns their number, or 0 if the frame is not in one piece.
 */
size_t kw_request_args(const struct kw_request *req, struct kw_arg **argv);

/* A request's arguments and the positions of its keys. Both are empty if the frame is not in one piece. */
struct kw_request_keys {
    struct kw_arg *argv; /* own array; borrows from the frame */
    size_t argc;
    struct kw_key_positions keys;
};

/* Returns true if the request has keys. Call kw_request_keys_deinit() in either case. */
bool kw_request_keys_init(struct kw_request_keys *parsed, const struct kw_request *req);
void kw_request_keys_deinit(struct kw_request_keys *parsed);

/* Returns the request's target, or else the owner of its slot, or NULL. */
struct kw_node *kw_request_node(const struct kw_worker *worker, const struct kw_request *req);

/* Returns the `request-timeout` setting. */
uint64_t kw_request_timeout_us(const struct kw_worker *worker);

/* Makes a copy of `bytes` (small) the request's frame. 0 or KW_ENOMEM. */
int kw_request_keep_copy(struct kw_worker *worker, struct kw_request *req, const void *bytes, size_t len);
/* Adds a piece to a reply that has to wait. Small replies are packed together, large ones kept by reference. */
int kw_request_keep_reply(struct kw_worker *worker, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                          size_t len);
void kw_frame_clear(struct kw_worker *worker, struct kw_frame *frame);

/* Returns a NUL-terminated copy of the reply, which the caller frees. */
char *kw_request_copy_reply(const struct kw_request *req);
/* Returns true if the reply is an error with this code, which must be shorter than 30 bytes. */
bool kw_request_has_error(const struct kw_request *req, const char *code);
/* Drops the reply that the request has kept so far. */
void kw_request_clear_reply(struct kw_worker *worker, struct kw_request *req);
/* Replaces the reply by this text. */
void kw_request_reply_text(struct kw_worker *worker, struct kw_request *req, const char *bytes, size_t len);
void kw_request_reply_error(struct kw_worker *worker, struct kw_request *req, const char *fmt, ...) KW_PRINTF(3, 4);

#endif
