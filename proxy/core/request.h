/*
 * A request is one client command, or one part of a split command. It belongs to one worker. Its state machine is:
 *
 *   NEW -> PARKED -> INFLIGHT -> DONE      (PARKED <-> INFLIGHT on redirects; most requests skip PARKED)
 *                       |          ^
 *                       +-> REPLICATING    (see request/durable/confirmation.h; PARKED again if the link is lost)
 *
 * A request that is withdrawn goes back from PARKED to NEW (families/replay.h). The part of a read that starts over
 * goes back from DONE to NEW (order/split_read.h).
 *
 * A strict client's request can go from PARKED to BATCHED (order/batch.h), and its read from REPLICATING to ANSWERED
 * (order/timed_read.h). From either, it is completed or parked again.
 *
 * A hot read goes from NEW to COALESCED, and from there like a new request (request/send/coalesce.h).
 *
 * A parked request is waiting to be sent or resent. pipeline->queue_head links a client's commands in reply order.
 * pipeline->order links the requests for nodes, including parts, in arrival order: see order/order.h.
 *
 * The struct is divided by owner. tests/tools/check_structure.py lists the files that may change each part.
 */
#pragma once

#include "base/arg.h"
#include "base/outq.h"
#include "base/str.h"
#include "cluster/catalog/command.h"
#include "cluster/durability.h"
#include "proxy/order/state.h"

struct kw_batch;
struct kw_blocked_place;
struct kw_request_group;
struct kw_hot_read;
struct kw_link;
struct kw_meta_call;
struct kw_node;
struct kw_pipeline;
struct kw_reply_handler;
struct kw_worker;

/* X(state, allowed next states) */
#define KW_REQUEST_STATES(X)                                                                                           \
    X(NEW, BIT(COALESCED) | BIT(PARKED) | BIT(INFLIGHT) | BIT(DONE))                                                   \
    X(COALESCED, BIT(PARKED) | BIT(INFLIGHT) | BIT(DONE))                                                              \
    X(PARKED, BIT(NEW) | BIT(INFLIGHT) | BIT(BATCHED) | BIT(DONE))                                                     \
    X(INFLIGHT, BIT(PARKED) | BIT(REPLICATING) | BIT(DONE))                                                            \
    X(REPLICATING, BIT(PARKED) | BIT(ANSWERED) | BIT(DONE))                                                            \
    X(ANSWERED, BIT(PARKED) | BIT(DONE))                                                                               \
    X(BATCHED, BIT(PARKED) | BIT(DONE))                                                                                \
    X(DONE, BIT(NEW))

enum kw_request_state {
#define X(name, next) KW_REQ_##name,
    KW_REQUEST_STATES(X)
#undef X
};

/* What a command is. */
enum kw_request_flag {
    /* Its effects. */
    KW_REQF_READONLY = 1 << 0,       /* safe to repeat */
    KW_REQF_MULTIKEY = 1 << 1,       /* the node may reject it (TRYAGAIN) but run a later one */
    KW_REQF_ANY_SLOT = 1 << 2,       /* a barrier: no later request of the client overtakes it */
    KW_REQF_UNBOUNDED = 1 << 3,      /* blocks until its own timeout; see request/blocking/blocking.h */
    KW_REQF_PUBLISH = 1 << 4,        /* its reply counts subscribers: see pubsub/publish_count.h */
    KW_REQF_NAMES = 1 << 5,          /* its reply may contain key names: see request/reply/reply_names.h */
    KW_REQF_SCRIPT = 1 << 6,         /* runs a script or function, which may return any error */
    KW_REQF_EVALSHA = 1 << 7,        /* calls a script by digest, or is a transaction with scripts */
    KW_REQF_FCALL = 1 << 8,          /* calls the function runner, or is a transaction that may */
    KW_REQF_WRAPPED_SCRIPT = 1 << 9, /* calls a script inside the hop script, so it can become a transaction */
    KW_REQF_READS_TIME = 1 << 10,    /* its script may call TIME: see order/bundle.c */
    KW_REQF_SETS_SEED = 1 << 11,     /* its script may call math.randomseed: see upstream/script_seed.h */

    /* Where it runs. */
    KW_REQF_INTERNAL = 1 << 12,  /* sent by the proxy (HELLO, ASKING); see upstream/internal_request.h */
    KW_REQF_LOCAL = 1 << 13,     /* the proxy generates the reply */
    KW_REQF_EXCLUSIVE = 1 << 14, /* nothing starts until its reply; on a node, it runs alone on a private link */
    KW_REQF_WATCH = 1 << 15,     /* WATCH or its EXEC; uses the watching link */
    KW_REQF_ADMIN = 1 << 16,     /* uses a link of the admin user; see upstream/link_login.h */
    KW_REQF_DURABLE = 1 << 17,   /* a write that replicas must have: see request/durable/durable.h */
    KW_REQF_SHARD = 1 << 18,     /* addressed to the shard of attempt.target, even after a failover */
    KW_REQF_RUN = 1 << 19,       /* valid for one node process only; see upstream/node_history.h */
    KW_REQF_PROBE = 1 << 20,     /* kw_node_history_probe() precedes it */

    /* The state of its client when it arrived. */
    KW_REQF_RESP3 = 1 << 21,    /* the node must reply in RESP3 */
    KW_REQF_CACHED = 1 << 22,   /* CLIENT TRACKING applies to its reads */
    KW_REQF_UNCACHED = 1 << 23, /* CLIENT TRACKING is on, but the client has not opted in or has opted out */
    KW_REQF_STRICT = 1 << 24,   /* see core/consistency.h */

    /* The effects of a script's or a transaction's commands: see order/push.h. */
    KW_REQF_PUSHES = 1 << 25, /* one writes to a list or a stream */
    KW_REQF_STORES = 1 << 26, /* one may write to another type */

    /* It takes effect in steps, or elsewhere than on a node, and the later commands must see that: see order/gate.h. */
    KW_REQF_STEPS = 1 << 27,

    KW_REQF_CHECKED = 1 << 28,   /* a read that must not return an unconfirmed write: see request/durable/durable.h */
    KW_REQF_BATCHABLE = 1 << 29, /* a script or a transaction that a queued batch can run: see order/batch.h */
    KW_REQF_WHOLE_TAG = 1 << 30, /* in a batch, its script needs all keys with the hash tags of its own */

    /* Masks. */
    KW_REQF_RUNS_SCRIPTS = KW_REQF_SCRIPT | KW_REQF_EVALSHA,
    KW_REQF_SEALED = KW_REQF_DURABLE | KW_REQF_CHECKED,
    KW_REQF_TRACKING = KW_REQF_CACHED | KW_REQF_UNCACHED,
};

/*
 * What the command is. The code that creates the request fills this in. Sending, retrying and replying never change it.
 * Only a feature that turns the request into another command plans it again, such as a script that becomes a
 * transaction.
 */
struct kw_request_plan {
    const struct kw_command *cmd;
    struct kw_script *script;        /* a reference, or NULL; the client's script or function */
    uint32_t flags;                  /* enum kw_request_flag */
    uint32_t skipped_replies;        /* that precede its own: those to MULTI and the queued commands */
    uint32_t script_sequence;        /* of an EVALSHA: see lua/registry/script_registry.h */
    int16_t slot;                    /* -1: any primary will do */
    uint8_t ns;                      /* namespace of the frame's keys; see cluster/keyspace/namespace.h */
    struct kw_durability durability; /* at first that of its key families; see request/durable/durable.h */
};

/* The current attempt to run the request on a node, or the next one while it is parked. */
struct kw_request_attempt {
    struct kw_link *link;         /* borrowed; where it is in flight, or REPLICATING */
    struct kw_request *link_next; /* the next request in flight there, or the next that is REPLICATING */
    struct kw_node *target;       /* borrowed; the node that a redirect or a broadcast has chosen, or NULL */
    uint64_t sent_us;             /* when it was handed to the link; 0: never */
    union {
        uint64_t link_end;    /* offset of its end in the link's output stream */
        uint64_t seal_number; /* that it waits for, once its seal has a receipt: see upstream/link_seals.h */
    };
    uint64_t mark; /* of its batch, or 0; see upstream/marks.h */
    union {
        uint32_t read;        /* with `is_sealed`: its position among the seal's reads, from 1; 0 for a write */
        uint32_t numbered_ms; /* when it got `seal_number` */
    };
    uint32_t skip;             /* how many of plan.skipped_replies are still to come */
    bool asking;               /* it goes to `target` after ASKING */
    bool is_sealed : 1;        /* a seal follows it, and its reply waits for that */
    bool needs_no_seal : 1;    /* with `is_sealed`: it waits only for its age: see upstream/link_ages.h */
    bool is_current : 1;       /* that age has shown that it has the value of its time */
    bool is_streamed : 1;      /* the proxy has no copy of the command: see request/private/private_link.h */
    bool is_bundled : 1;       /* its bundle has sent the commands that must precede it */
    bool has_queue_error : 1;  /* the node has rejected a queued command, and `reply` holds that error */
    bool has_run : 1;          /* so its error is no rejection: see request/scripts/script_error.h */
    bool has_not_run : 1;      /* the proxy has replaced a rejection with a reply that is no error */
    bool nil_is_rejection : 1; /* its EXEC depends on a watch of the slot's locks */
    bool ok_is_rejection : 1;  /* the EXISTS before its WATCH has failed */
};

/* How the reply reaches the client: see request/reply/reply_queue.h. */
struct kw_request_delivery {
    uint32_t sent_bytes;    /* of the reply, that are already in the client's output */
    bool has_started : 1;   /* a large reply is being streamed, so the request can no longer fail or be resent */
    bool is_silent : 1;     /* the reply is dropped: CLIENT REPLY OFF or SKIP, or an unimportant error */
    bool is_buffered : 1;   /* a feature needs the entire reply in `reply` */
    bool is_own_error : 1;  /* its error may be a script's own, so the code means nothing to the proxy */
    bool closes_client : 1; /* after the reply */
};

/* A blocking command: see request/blocking/blocking.h. */
struct kw_request_blocking {
    uint64_t until_us;              /* its own deadline; 0: unknown, UINT64_MAX: none */
    struct kw_blocked_place *place; /* owned; set after a lock conflict; see request/blocking/blocking_order.h */
    uint32_t id_position;           /* of a lookup: the `$` that it resolves, or 0; see dispatch/last_ids.h */
    bool has_blocked : 1;           /* on a node or in a wait queue, before it was last sent */
    bool has_lost_stream : 1;       /* its stream was deleted or migrated while it was blocked */
    bool is_abandoned : 1;          /* its client has disconnected; see request/blocking/unblock.h */
    bool unblocked_by_proxy : 1;    /* on behalf of a client's CLIENT UNBLOCK */
    bool unblocked_silently : 1;    /* to be sent again; see request/blocking/unblock.h */
    uint32_t wait_kib : 24;         /* what its wait on several slots holds, for maxmemory-clients */
};

/* The payload of a fenced request, which determines the form of its reply. */
enum kw_fenced { KW_FENCED_NO, KW_FENCED_COMMAND, KW_FENCED_TRANSACTION, KW_FENCED_GATE_ONLY };

/* FENCED: see locks/token_gate.h. */
struct kw_request_fence {
    struct kw_meta_call *token_query; /* borrowed; set while the token is being verified */
    enum kw_fenced kind;
};

/* A change of the key families: see families/replay.h. */
struct kw_request_replay {
    struct kw_outq command; /* owned; the client's own, if `frame` is a rewrite of it: see client_command.h */
    uint32_t last_key;      /* of an upload: the argument at which `command` ends so far */
    uint8_t database;       /* in which `command` starts; 0 for a transaction */
    bool is_outdated : 1;   /* its names were mapped before the last change */
    bool is_withdrawn : 1;  /* it has not run, and waits to be mapped again */
};

/* A request with KW_REQF_INTERNAL: see upstream/internal_request.h. */
struct kw_request_internal {
    const struct kw_reply_handler *handler;
    void *context;   /* borrowed; for the handler */
    uint32_t number; /* likewise */
};

/* A request that is COALESCED: see request/send/coalesce.h. */
struct kw_request_coalesced {
    struct kw_hot_read *read; /* borrowed */
    uint32_t index;           /* among its members */
};

/* The bytes of a command: one contiguous piece, or a queue when it has large arguments. */
struct kw_frame {
    struct kw_chunk *chunk; /* one reference; NULL when `rest` has everything or nothing is kept */
    size_t off;
    size_t len;
    struct kw_outq rest;
};

/* After this long without a reply, commands that can do without a node stop waiting for it. Nothing else follows. */
enum { KW_UNRESPONSIVE_US = 250 * 1000 };

enum { KW_TRACKING_CLOCK_MASK = (1 << 29) - 1 };

/* The state of a request with KW_REQF_TRACKING; see tracking/reads.c. */
struct kw_request_tracking {
    uint32_t at : 29;      /* the low bits of worker->tracking_clock before it ran */
    uint32_t tracked : 1;  /* it has run on a link with CLIENT TRACKING */
    uint32_t has_read : 1; /* its last run there was a successful read, so the node reports the next change */
    uint32_t muted : 1;    /* NOLOOP: its client no longer gets the invalidations of its keys */
};

/* In the frame of a request with KW_REQF_WRAPPED_SCRIPT, the client's own call starts at this argument. */
enum { KW_WRAPPED_CALL_ARG = 6 };
/* The start of a PUBLISH that avoids the cluster bus. A slot and the client's own call follow; see
 * pubsub/lane.c. */
#define KW_LANE_CALL "*5\r\n$7\r\nKW.LANE\r\n"

struct kw_request {
    /* Its place and its lifetime. */
    struct kw_request *queue_next;
    struct kw_pipeline *pipeline;   /* borrowed; NULL once the client is gone */
    struct kw_request *parent;      /* borrowed; set for a part */
    struct kw_request_group *group; /* owned; set for a request that has parts */
    uint64_t start_us;              /* when it was parsed, plus the waits that do not count: see order/deadline.h */
    uint8_t state;                  /* enum kw_request_state */
    bool is_async; /* other code completes it, even if the client disconnects: see request/reply/async.h */

    /* The command and its reply. */
    bool has_call;   /* `frame` only holds the client's arguments, for SLOWLOG or to repeat a listing */
    char reply_type; /* first byte of the reply */
    struct kw_request_tracking tracking;
    struct kw_request_plan plan;
    struct kw_frame frame;
    struct kw_outq reply;

    /* Its way to a node and back. */
    struct kw_order_entry order;
    struct kw_request_attempt attempt;
    struct kw_request_delivery delivery;

    /* Features. */
    struct kw_request_replay replay;
    struct kw_request_blocking blocking;
    struct kw_request_fence fence;
    union { /* the flag or the state in each one's comment selects it */
        struct kw_request_internal internal;
        struct kw_request_coalesced coalesced;
        struct kw_batch *batch;        /* borrowed; while it is BATCHED */
        struct kw_request *ask_waiter; /* borrowed; with order.awaits_ask: see order/redirect.h */
    };
};

/*
 * The fan-out state of a request that was split by slot or broadcast. The parent request waits in pipeline->queue. When
 * the last part completes, `merge` builds the parent's reply. See request/fan_out.h.
 */
struct kw_request_group {
    struct kw_request **parts; /* allocated after this struct; NULL if freed with its client */
    uint32_t part_count;
    uint32_t pending;
    uint32_t unanswered;      /* of the timed parts: see order/timed_read.h */
    uint32_t *key_part;       /* allocated after `parts`; maps each key to its part (MGET) */
    uint32_t key_count;       /* 0: `key_part` is not needed */
    uint8_t database;         /* the client's, when it sent the command */
    uint8_t restarts;         /* see order/split_read.h */
    bool is_split;            /* each part has some of a command's keys */
    bool tolerant;            /* `merge` handles failed parts; otherwise their error is the reply */
    bool needs_one;           /* see struct kw_broadcast_options */
    bool is_survey;           /* the same */
    bool is_answered;         /* with `needs_one`: a node has replied, so the other parts have only a short time left */
    bool is_partial;          /* with `needs_one`: failed parts were removed before the merge */
    struct kw_request *cause; /* borrowed; if this part fails, its error is the one to report */
    void *context;            /* owned; freed by free_context */
    void (*free_context)(void *context);
    /* Sets the parent's reply. Returns false if other code will complete the parent later. */
    bool (*merge)(struct kw_worker *worker, struct kw_request *parent);
};

/* Allocates a group for `part_count` parts and `key_count` keys. */
struct kw_request_group *kw_request_group_new(uint32_t part_count, uint32_t key_count);
void kw_request_group_free(struct kw_worker *worker, struct kw_request_group *group);

/* Returns the flags that follow from the command alone. */
static KW_INLINE uint32_t kw_request_flags_of(const struct kw_command *cmd) {
    uint32_t flags = cmd->flags & KW_CMD_READONLY ? KW_REQF_READONLY : 0;
    return cmd->flags & KW_CMD_NOSCRIPT && cmd->flags & KW_CMD_MOVABLEKEYS ? flags | KW_REQF_SCRIPT : flags;
}

/* Returns the RESP version of the reply: 2 or 3. */
static inline int kw_request_resp(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_RESP3 ? 3 : 2;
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

/* Returns true if the request waits on attempt.link, for its node or for that node's replicas. */
static inline bool kw_request_has_link(const struct kw_request *req) {
    return req->state == KW_REQ_INFLIGHT || req->state == KW_REQ_REPLICATING;
}

/* Returns the client's command to which a part belongs, or else the request itself. */
static inline struct kw_request *kw_request_root(const struct kw_request *req) {
    while (req->parent) req = req->parent;
    return (struct kw_request *)req;
}

static inline bool kw_request_is_read(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_READONLY;
}

/* Returns true for PUBLISH and SPUBLISH. They wait for earlier writes, which subscribers may read immediately. */
static inline bool kw_request_is_message(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_PUBLISH && req->plan.skipped_replies == 0;
}

/* Returns true for a write, which a later message must not overtake. */
static inline bool kw_request_is_write(const struct kw_request *req) {
    return !(req->plan.flags & KW_REQF_READONLY) && !kw_request_is_message(req);
}

/* Returns true for a write that gets a mark. A blocking pop has a batch of its own, and a broadcast is never resent. */
static inline bool kw_request_has_provable_write(const struct kw_request *req) {
    return kw_request_is_write(req) && !(req->plan.flags & KW_REQF_UNBOUNDED) && req->plan.slot >= 0;
}

/* Returns true for a script that is sent inside MULTI even if it is alone; see order/bundle.h. */
static inline bool kw_request_wants_bundle(const struct kw_request *req) {
    return req->order.guard == KW_GUARD_WANTED || req->order.needs_multi;
}

/* Returns true for a client's command that may block on its node until its own timeout. */
static inline bool kw_request_is_blocking(const struct kw_request *req) {
    if (KW_LIKELY(!(req->plan.flags & KW_REQF_UNBOUNDED)) || req->parent) return false;
    return req->plan.cmd && req->plan.cmd->flags & KW_CMD_BLOCKING;
}

/* Returns true for the EXEC of a transaction with watched keys. */
static inline bool kw_request_is_watched_exec(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_WATCH && req->plan.skipped_replies > 0;
}

/* Returns true if the entire reply must be in req->reply before any of it reaches the client. */
static inline bool kw_request_needs_entire_reply(const struct kw_request *req) {
    const uint32_t inspected = KW_REQF_PUBLISH | KW_REQF_RUN | KW_REQF_NAMES;
    return req->plan.flags & inspected || req->delivery.is_buffered;
}

/* Returns true if the node may suspend the connection for the request, although it is not a blocking command. */
static inline bool kw_request_may_suspend(const struct kw_request *req) {
    return req->plan.cmd && req->plan.cmd->traits & KW_TRAIT_SUSPENDS;
}

/* Returns the size of the command on the wire. */
static inline size_t kw_frame_bytes(const struct kw_frame *frame) {
    return frame->len + frame->rest.bytes;
}

/* Returns the bytes in frame->chunk, which may be none. */
static inline struct kw_arg kw_frame_chunk(const struct kw_frame *frame) {
    return frame->chunk ? (struct kw_arg){frame->chunk->data + frame->off, frame->len} : (struct kw_arg){"", 0};
}

/* Appends a copy of the whole frame to `out`. */
static inline void kw_frame_append_to(const struct kw_frame *frame, struct kw_str *out) {
    struct kw_arg first = kw_frame_chunk(frame);
    kw_str_append(out, first.data, first.len);
    kw_outq_append_to(&frame->rest, 0, out);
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
/* Appends a copy of a few bytes to `queue`, in a chunk that requests share. Returns 0 or KW_ENOMEM. */
int kw_request_append_copy(struct kw_worker *worker, struct kw_outq *queue, const void *bytes, size_t len);
/* Buffers a piece of the reply. Small replies are copied into a shared chunk, and large ones are referenced. */
int kw_request_buffer_reply(struct kw_worker *worker, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                            size_t len);
void kw_request_frame_clear(struct kw_worker *worker, struct kw_frame *frame);

/* Returns true for a command that reads the keyspace without naming a key, such as KEYS, SCAN, RANDOMKEY and DBSIZE. */
static inline bool kw_command_is_listing(const struct kw_command *cmd) {
    return cmd->acl_categories & KW_ACL_KEYSPACE && cmd->key_spec_count == 0 && cmd->flags & KW_CMD_READONLY;
}

/* Returns true for such a command that runs in parts. It may miss keys that move between them, and then starts over. */
static inline bool kw_request_is_listing(const struct kw_request *parent) {
    return parent->has_call && kw_command_is_listing(parent->plan.cmd);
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
