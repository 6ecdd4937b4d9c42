/*
 * Fan-out of a request that is split by slot or broadcast to several nodes. The parent request waits in
 * pipeline->queue. When the last part completes, a merge function builds the parent's reply.
 */
#pragma once

#include "cluster/catalog/planner.h"
#include "proxy/core/request.h"

/* Splits a command as planned and sends the parts. `bigs` holds its large values, by argument index. */
void kw_fan_out_split(struct kw_pipeline *pipeline, const struct kw_command *cmd, const struct kw_plan *plan,
                      const struct kw_arg *argv, struct kw_outq *bigs, struct kw_durability durability);

/* Does the same with a read whose reply the client does not get. */
void kw_fan_out_split_silent(struct kw_pipeline *pipeline, const struct kw_command *cmd, const struct kw_plan *plan,
                             const struct kw_arg *argv);

/* Replaces the command of a withdrawn part with `frame`, whose arguments are `argv`, and sends or splits it as planned.
 */
void kw_fan_out_split_again(struct kw_request *part, const struct kw_plan *plan, const struct kw_arg *argv,
                            struct kw_arg frame);

/* Which nodes get a broadcast. */
enum kw_broadcast_to {
    KW_TO_SHARDS,     /* every primary that owns or imports slots */
    KW_TO_ANY_SHARD,  /* any one such primary; the frame must not write */
    KW_TO_NODES,      /* every node, including replicas */
    KW_TO_LIVE_NODES, /* every node that is not marked as failed */
};

struct kw_broadcast_options {
    bool (*merge)(struct kw_worker *worker, struct kw_request *parent); /* see struct kw_request_group */
    enum kw_broadcast_to to;
    struct kw_node *only; /* borrowed; if set, send only to this primary's shard */
    bool by_slot;         /* send only to the owner of `slot` at send time */
    uint16_t slot;
    const int *slots; /* borrowed; if set, send only to the shards that own one of these; -1 is ignored */
    size_t slot_count;
    bool counts;       /* the replies count subscribers: see KW_REQF_PUBLISH */
    bool tolerant;     /* a failed part does not fail the parent */
    bool is_survey;    /* a rejected part does not make a listing start over; see keyspace/survey.h */
    bool needs_one;    /* merge the replies of the nodes that respond promptly, and fail only if none does */
    bool plain;        /* the nodes reply in RESP2, whatever the client uses */
    bool blocks;       /* the command blocks, as do later ones; requires private_links */
    bool has_steps;    /* more rounds may follow, and the client's later commands must see their effect */
    uint64_t block_us; /* its own timeout; 0: none */
    bool needs_run_id; /* sets part->link->run; unless `tolerant`, a reply from another shard is an error */
    bool probes;       /* update each node's history first: see upstream/node_history.h */
    struct kw_durability durability; /* that the key families of its writes require */
    uint32_t skip;                   /* replies to discard before the real one (MULTI) */
    bool private_links;              /* so that a script does not hold up a shared link */
    bool admin;                      /* send as the admin user; implied if the restricted user is denied */
    bool reads;                      /* the frame writes nothing, even if the client's command does */
    bool asking;                     /* send it after ASKING, so that it can use the keys of importing slots */
    uint64_t delay_us;               /* send it after this time, or with the next topology */
    uint64_t wait_us;                /* timeout of a part, if shorter than request-timeout; 0: request-timeout */
    void *context;                   /* owned; freed by free_context */
    void (*free_context)(void *context);
    /* If set, replaces `to` in choosing the primaries. Both functions get `context`. */
    bool (*selects)(const struct kw_node *node, const void *context);
    /* If set, writes commands that precede the frame for this node. Returns their number, which adds to `skip`. */
    uint32_t (*prepend)(const struct kw_node *node, const void *context, struct kw_str *out);
};

/*
 * Sends `frame` (RESP) to the selected nodes. While no shard is known, it only frees the context and sets
 * pipeline->lacks_shards, and the client's command runs again after a wait. It fails instead if the command has already
 * waited, or if options->wait_us is set.
 */
void kw_fan_out_broadcast(struct kw_pipeline *pipeline, const struct kw_command *cmd, const char *frame, size_t len,
                          const struct kw_broadcast_options *options);

/*
 * Sends the next step of a single-node broadcast whose merge returned false, to options->only or a slot's owner. The
 * same merge runs again. Do not call it from a merge function. The client must still be connected.
 */
void kw_fan_out_broadcast_more(struct kw_request *parent, const char *frame, size_t len,
                               const struct kw_broadcast_options *options);

/*
 * Starts another round of a broadcast whose merge has returned false. Keeps the merge function and the context, and
 * takes everything else from `options`. Do not call it from a merge function. The client must still be connected.
 */
void kw_fan_out_broadcast_again(struct kw_request *parent, const char *frame, size_t len,
                                const struct kw_broadcast_options *options);

/* Returns the merge function that the command table specifies for `cmd`. */
typedef bool (*kw_merge_fn)(struct kw_worker *worker, struct kw_request *parent);
kw_merge_fn kw_fan_out_merge_for(const struct kw_command *cmd, enum kw_serve serve);

/* Returns the address of a broadcast part's node. It is valid until the merge function returns. */
const char *kw_fan_out_part_name(const struct kw_worker *worker, const struct kw_request *part);
