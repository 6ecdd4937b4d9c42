/*
 * A request is one client command, or one part of a split command. It belongs to one worker. Its state machine is:
 *
 *   NEW -> PARKED -> INFLIGHT -> DONE      (PARKED <-> INFLIGHT on redirects; most requests skip PARKED)
 *                       |          ^
 *                       +-> REPLICATING    (durable writes: see request/durable.h)
 *
 * A request that is withdrawn goes back from PARKED to NEW (families/replay.h).
 *
 * A hot read goes from NEW to COALESCED, and from there like a new request (request/coalesce.h).
 *
 * A parked request is waiting to be sent or resent. pipeline->queue links a client's commands in reply order.
 * pipeline->active links the requests for nodes, including parts, in arrival order.
 */
#pragma once

#include "base/arg.h"
#include "base/outq.h"
#include "cluster/catalog/command.h"

struct kw_blocked_place;
struct kw_request_group;
struct kw_link;
struct kw_meta_call;
struct kw_node;
struct kw_pipeline;
struct kw_queued_txn;
struct kw_reply_handler;
struct kw_worker;

/* X(state, allowed next states) */
#define KW_REQUEST_STATES(X)                                                                                           \
    X(NEW, BIT(COALESCED) | BIT(PARKED) | BIT(INFLIGHT) | BIT(DONE))                                                   \
    X(COALESCED, BIT(PARKED) | BIT(INFLIGHT) | BIT(DONE))                                                              \
    X(PARKED, BIT(NEW) | BIT(INFLIGHT) | BIT(DONE))                                                                    \
    X(INFLIGHT, BIT(PARKED) | BIT(REPLICATING) | BIT(DONE))                                                            \
    X(REPLICATING, BIT(DONE))                                                                                          \
    X(DONE, 0)

enum kw_request_state {
#define X(name, next) KW_REQ_##name,
    KW_REQUEST_STATES(X)
#undef X
};

enum kw_request_flag {
    KW_REQF_READONLY = 1 << 0,     /* safe to retry */
    KW_REQF_INTERNAL = 1 << 1,     /* sent by the proxy (HELLO, ASKING); `handler` gets the reply */
    KW_REQF_EXCLUSIVE = 1 << 2,    /* runs alone, on a private link */
    KW_REQF_STREAMED = 1 << 3,     /* streamed without buffering: see request/private_link.h */
    KW_REQF_REPLYING = 1 << 4,     /* part of the reply has been sent to the client */
    KW_REQF_CLOSE = 1 << 5,        /* the client is closed after its reply */
    KW_REQF_ANY_SLOT = 1 << 6,     /* a barrier: no later request of the client overtakes it */
    KW_REQF_SCRIPT = 1 << 7,       /* runs a script or function, which may return any error */
    KW_REQF_SHARD = 1 << 8,        /* addressed to the shard of `target`, even after a failover */
    KW_REQF_LOCAL = 1 << 9,        /* the proxy generates the reply */
    KW_REQF_UNBOUNDED = 1 << 10,   /* blocks until its own timeout; see request/blocking.h */
    KW_REQF_ASYNC = 1 << 11,       /* completed asynchronously, even if the client disconnects */
    KW_REQF_MULTIKEY = 1 << 12,    /* the node may reject it (TRYAGAIN) but run a later one */
    KW_REQF_SILENT = 1 << 13,      /* the reply is dropped: CLIENT REPLY OFF or SKIP, or an unimportant error */
    KW_REQF_QUEUE_ERROR = 1 << 14, /* a node rejected a queued command; `reply` holds the error */
    KW_REQF_RESP3 = 1 << 15,       /* the node must reply in RESP3 */
    KW_REQF_CACHED = 1 << 16,      /* its client has CLIENT TRACKING, which applies to its reads */
    KW_REQF_UNCACHED = 1 << 17,    /* its client has CLIENT TRACKING, but has not opted in or has opted out */
    KW_REQF_EVALSHA = 1 << 18,     /* it calls a script by digest, or is a transaction with scripts */
    KW_REQF_ABANDONED = 1 << 19,   /* its client disconnected while blocked; see request/unblock.h */
    KW_REQF_IN_DOUBT = 1 << 20,    /* in doubt: the link failed after it was sent */
    KW_REQF_ADMIN = 1 << 21,       /* uses a link of the admin user; see upstream/link_login.h */
    KW_REQF_RUN = 1 << 22,         /* valid for one node process only; see upstream/node_history.h */
    KW_REQF_WATCH = 1 << 23,       /* WATCH or its EXEC; uses the watching link */
    KW_REQF_PUBLISH = 1 << 24,     /* its reply counts subscribers: see publish_count.h */
    KW_REQF_DURABLE = 1 << 25,     /* a write that replicas must have: see request/durable.h */
    KW_REQF_NAMES = 1 << 26,       /* its reply may contain key names: see request/reply_names.h */
    KW_REQF_FCALL = 1 << 27,       /* a transaction that calls functions */
    KW_REQF_PROBE = 1 << 28,       /* kw_node_history_probe() precedes it */
    KW_REQF_OUTDATED = 1 << 29,    /* its names were mapped before the key families last changed */
    KW_REQF_WITHDRAWN = 1 << 30,   /* it is outdated, has not run, and waits to be mapped again */
    KW_REQF_RUNS_SCRIPTS = KW_REQF_SCRIPT | KW_REQF_EVALSHA, /* a mask */
    KW_REQF_TRACKING = KW_REQF_CACHED | KW_REQF_UNCACHED,    /* a mask */
};

/* Its error may be a script's own, so the code means nothing to the proxy. An enumerator cannot have this bit. */
#define KW_REQF_SCRIPT_FAILED (1U << 31)

/* Whether a script needs a node that holds its entire slot; see request/send.c. */
enum kw_guard {
    KW_GUARD_NONE,
    KW_GUARD_WANTED,
    KW_GUARD_SKIP_ONCE, /* send it once without the guard */
};

/* The payload of a fenced request, which determines the form of its reply: see locks/token_gate.h. */
enum kw_fenced { KW_FENCED_NO, KW_FENCED_COMMAND, KW_FENCED_TRANSACTION, KW_FENCED_GATE_ONLY };

/* The bytes of a command: one contiguous piece, or a queue when it has large arguments. */
struct kw_frame {
    struct kw_chunk *chunk; /* one reference; NULL when `rest` has everything or nothing is kept */
    size_t off;
    size_t len;
    struct kw_outq rest;
};

/* After this long without a reply, commands that can do without a node stop waiting for it. Nothing else follows. */
enum { KW_UNRESPONSIVE_US = 250 * 1000 };

enum { KW_TRACKING_CLOCK_MASK = (1 << 30) - 1 };

/* The state of a request with KW_REQF_TRACKING; see tracking/reads.c. */
struct kw_request_tracking {
    uint32_t at : 30;     /* the low bits of worker->tracking_clock before it ran */
    uint32_t tracked : 1; /* it has run on a link with CLIENT TRACKING */
    uint32_t muted : 1;   /* NOLOOP: its client no longer gets the invalidations of its keys */
};

/* What a request's script or function needs, and whether it has run. */
struct kw_request_lua {
    bool sets_seed : 1;    /* it may call math.randomseed: see upstream/script_preload.h */
    bool needs_bundle : 1; /* it is sent inside MULTI, even alone: see lua/rewrite/script_plan.h */
    bool has_run : 1;      /* so its error is no rejection: see request/script_error.h */
};

/* How key locks have affected a request. */
struct kw_request_lock {
    uint8_t waits;         /* how often the module has rejected it while it was first in its slot */
    bool follows : 1;      /* it was last sent with a KW.AFTER tag, or after another member of a bundle */
    bool is_watched : 1;   /* a nil reply to its EXEC is a rejection */
    bool is_unchecked : 1; /* OK for its WATCH is a rejection, because the EXISTS before it has failed */
};

/* Whether a blocking command has waited already, and who has sent CLIENT UNBLOCK for it. */
struct kw_request_unblock {
    bool has_blocked : 1; /* on a node or in a wait queue, before it was last sent */
    bool by_proxy : 1;
    bool by_restart : 1; /* see request/unblock.h */
};

/* In the frame of a request with `wrapped_script`, the client's own call starts at this argument. */
enum { KW_WRAPPED_CALL_ARG = 6 };
/* The start of a PUBLISH that avoids the cluster bus. A slot and the client's own call follow; see
 * pubsub/lane.c. */
#define KW_LANE_CALL "*5\r\n$7\r\nKW.LANE\r\n"

struct kw_request {
    struct kw_request *queue_next;
    union {
        struct {
            struct kw_request *active_prev, *active_next;
        };
        struct { /* with KW_REQF_INTERNAL; see upstream/internal_request.h */
            const struct kw_reply_handler *handler;
            void *context; /* borrowed; for the handler, or the hot read of a COALESCED request */
        };
    };
    struct kw_request *link_next;
    struct kw_pipeline *pipeline;   /* borrowed; NULL once the client is gone */
    struct kw_request *parent;      /* borrowed; set for a part */
    struct kw_request_group *group; /* owned; set for a request that has parts */
    struct kw_link *link;           /* borrowed; where it is in flight, or REPLICATING */
    struct kw_node *target;         /* borrowed; the node chosen by a redirect or broadcast, or NULL */
    const struct kw_command *cmd;
    union {
        struct kw_blocked_place
            *place;                /* owned; set after a lock conflict while blocking; see request/blocking_order.h */
        struct kw_queued_txn *txn; /* owned; instead, with `is_txn` */
    };
    struct kw_script *script; /* a reference, or NULL; the client's script or function, for its statistics */
    struct kw_frame frame;
    struct kw_outq reply;
    uint64_t start_us; /* when it was parsed */
    uint64_t sent_us;  /* when it was handed to the link */
    uint64_t retry_us; /* PARKED: it is not sent before this time */
    uint64_t link_end; /* offset of its end in the link's output stream */
    union {
        uint64_t until_us;                /* with KW_REQF_UNBOUNDED: its deadline; 0: unknown, UINT64_MAX: none */
        struct kw_meta_call *token_query; /* with `fenced`: borrowed; set while the token is being verified */
    };
    uint32_t reply_bytes;
    uint32_t part_index; /* for a part, or a COALESCED request */
    uint32_t skip_total; /* replies to discard before the real one (MULTI and queued commands) */
    uint32_t skip;       /* how many of these are still to come */
    uint32_t flags;
    uint32_t logical_time; /* of an EVALSHA (script_registry.h); request/function_repair.c: a node index */
    uint32_t arrival;      /* worker->dispatch.arrivals when it became active */
    struct kw_request_tracking tracking;
    int16_t slot; /* -1: any primary will do */
    uint8_t state;
    uint8_t attempts;
    bool asking;         /* send it to `target` after ASKING */
    bool overtaken;      /* a later request for the same key ran after this one was rejected */
    bool later_inflight; /* PARKED: a later request of its slot is still at a node */
    struct kw_request_unblock unblock;
    struct kw_request_lua lua;
    /* See request/lock_retry.h. */
    struct kw_request_lock lock;
    bool rejected : 1;       /* the module has rejected it, possibly only to keep it in order */
    bool wrapped_script : 1; /* it calls a script inside the hop script: see txn/cross_slot.h */
    bool reads_time : 1;     /* it runs a script that may call TIME: see request/send.c */
    bool has_call : 1;       /* `frame` only holds the client's arguments, for SLOWLOG or to repeat a listing */
    bool is_txn : 1;         /* a cross-slot transaction, which stays parked until it has finished */
    char reply_type;         /* first byte of the reply */
    uint8_t ns;              /* namespace of the frame's keys; see cluster/keyspace/namespace.h */
    uint8_t guard;           /* enum kw_guard */
    uint8_t replicas;        /* with KW_REQF_DURABLE: required acknowledgments */
    uint8_t fenced;          /* enum kw_fenced */
};

/*
 * The fan-out state of a request that was split by slot or broadcast. The parent request waits in pipeline->queue. When
 * the last part completes, `merge` builds the parent's reply. See request/fan_out.h.
 */
struct kw_request_group {
    struct kw_request **parts; /* allocated after this struct; NULL if freed with its client */
    uint32_t part_count;
    uint32_t pending;
    uint32_t *key_part;       /* allocated after `parts`; maps each key to its part (MGET) */
    uint32_t key_count;       /* 0: `key_part` is not needed */
    uint8_t database;         /* the client's, when it sent the command */
    bool is_split;            /* each part has some of a command's keys */
    bool tolerant;            /* `merge` handles failed parts; otherwise their error is the reply */
    bool needs_one;           /* see struct kw_broadcast_options */
    bool is_answered;         /* with `needs_one`: a node has replied, so the other parts have only a short time left */
    bool is_partial;          /* with `needs_one`: failed parts were removed before the merge */
    struct kw_request *cause; /* borrowed; the part whose failure canceled the others */
    void *context;            /* owned; freed by free_context */
    void (*free_context)(void *context);
    /* Sets the parent's reply. Returns false if other code will complete the parent later. */
    bool (*merge)(struct kw_worker *worker, struct kw_request *parent);
};

/* Allocates a group for `part_count` parts and `key_count` keys. */
struct kw_request_group *kw_request_group_new(uint32_t part_count, uint32_t key_count);
void kw_request_group_free(struct kw_worker *worker, struct kw_request_group *group);
/* Returns the RESP version of the reply: 2 or 3. */
static inline int kw_request_resp(const struct kw_request *req) {
    return req->flags & KW_REQF_RESP3 ? 3 : 2;
}

/* Prefetches the next request, since a long pipeline does not fit in the CPU cache. Accepts NULL. */
static KW_INLINE void kw_request_prefetch(const struct kw_request *req) {
    if (!req) return;
    enum { CACHE_LINE = 64 };
    for (size_t at = 0; at < sizeof(*req); at += CACHE_LINE) __builtin_prefetch((const char *)req + at, 1);
}

/* Takes a request from the worker's free list. Aborts if out of memory. */
struct kw_request *kw_request_new(struct kw_worker *worker);
/* Frees the pooled requests that were unused since the last call, except a reserve. Call it every few seconds. */
void kw_request_trim(struct kw_worker *worker);
/* Frees worker->requests. Call it after the last request is freed, and before worker->pool is. */
void kw_request_pool_deinit(struct kw_worker *worker);
/* Frees the request and all that it owns. It must not be in any list. */
void kw_request_free(struct kw_worker *worker, struct kw_request *req);

/* Changes the request's state, asserting that the transition is allowed. */
void kw_request_set_state(struct kw_request *req, enum kw_request_state state);

/* Returns true for PUBLISH and SPUBLISH. They wait for earlier writes, which subscribers may read immediately. */
static inline bool kw_request_is_message(const struct kw_request *req) {
    return req->flags & KW_REQF_PUBLISH && req->skip_total == 0;
}

/* Returns true for a write, which a later message must not overtake. */
static inline bool kw_request_is_write(const struct kw_request *req) {
    return !(req->flags & KW_REQF_READONLY) && !kw_request_is_message(req);
}

/* Returns true for a script that is sent inside MULTI even if it is alone; see request/send.c. */
static inline bool kw_request_wants_bundle(const struct kw_request *req) {
    return req->guard == KW_GUARD_WANTED || req->lua.needs_bundle;
}

/* Returns true if the node may suspend the connection for the request, although it is not a blocking command. */
static inline bool kw_request_may_suspend(const struct kw_request *req) {
    return req->cmd && req->cmd->traits & KW_TRAIT_SUSPENDS;
}

/* Returns the size of the command on the wire. */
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
/* Borrows one argument from kw_frame_head(). Its data is NULL if it is not there. */
struct kw_arg kw_request_arg(const struct kw_request *req, unsigned nth);

/* Returns true if `frame`, which is the start of the request's command, is a KW_LANE_CALL. */
bool kw_request_uses_lane(const struct kw_request *req, struct kw_arg frame);
/* Returns the position of the client's own command among the arguments in the request's frame. */
size_t kw_request_first_arg(const struct kw_request *req);

/* A request's arguments and the positions of its keys. Both are empty if the frame is not in one piece. */
struct kw_request_keys {
    struct kw_arg *argv; /* owned array; borrows from the frame */
    size_t argc;
    struct kw_key_positions keys;
};

/* Returns true if the request has keys. Call kw_request_keys_deinit() in either case. */
bool kw_request_keys_init(struct kw_request_keys *parsed, const struct kw_request *req);
void kw_request_keys_deinit(struct kw_request_keys *parsed);

/* Returns the request's target, or else the owner of its slot, or NULL. */
struct kw_node *kw_request_node(const struct kw_worker *worker, const struct kw_request *req);

/* Returns the `request-timeout` setting. For as long after the worker was paused, adds the length of the pause. */
uint64_t kw_request_timeout_us(const struct kw_worker *worker);

/* Copies a small command into the request's frame. Returns 0 or KW_ENOMEM. */
int kw_request_copy_frame(struct kw_worker *worker, struct kw_request *req, const void *bytes, size_t len);
/* Buffers a piece of the reply. Small replies are copied into a shared chunk, and large ones are referenced. */
int kw_request_buffer_reply(struct kw_worker *worker, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                            size_t len);
void kw_request_frame_clear(struct kw_worker *worker, struct kw_frame *frame);

/* Returns true for a command that reads the keyspace without naming a key, such as KEYS, SCAN, RANDOMKEY and DBSIZE. */
static inline bool kw_command_is_listing(const struct kw_command *cmd) {
    return cmd->acl_categories & KW_ACL_KEYSPACE && cmd->key_spec_count == 0 && cmd->flags & KW_CMD_READONLY;
}

/* Returns a NUL-terminated copy of the reply, which the caller frees. */
char *kw_request_copy_reply(const struct kw_request *req);
/* Returns true if the reply is an error with this code, which must be shorter than 30 bytes. */
bool kw_request_has_error(const struct kw_request *req, const char *code);
/* Drops the reply that the request has kept so far. */
void kw_request_clear_reply(struct kw_worker *worker, struct kw_request *req);
/* Replaces the reply with this text. */
void kw_request_reply_text(struct kw_worker *worker, struct kw_request *req, const char *bytes, size_t len);
void kw_request_reply_error(struct kw_worker *worker, struct kw_request *req, const char *fmt, ...) KW_PRINTF(3, 4);
