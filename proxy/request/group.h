/*
 * A request in parts: split by slot, or sent to every primary. The request
 * itself, their parent, waits in pipeline->queue. When the last part is done, a
 * merge function makes the parent's reply from theirs.
 */
#ifndef KW_PROXY_REQUEST_GROUP_H
#define KW_PROXY_REQUEST_GROUP_H

#include <stdint.h>

#include "cluster/catalog/planner.h"
#include "proxy/core/request.h"

/* A part is done: the last one merges and completes the parent. */
void kw_group_part_done(struct kw_worker *worker, struct kw_request *part);

/* Splits a command as planned and sends the parts. `bigs` has its large values, by the index of the argument. */
void kw_split_request(struct kw_pipeline *pipeline, const struct kw_command *cmd, const struct kw_plan *plan,
                      const struct kw_arg *argv, struct kw_outq *bigs);

/* Which nodes get a broadcast. */
enum kw_broadcast_to {
    KW_TO_SHARDS,     /* every primary that owns slots */
    KW_TO_ANY_SHARD,  /* one of these */
    KW_TO_NODES,      /* every node of the topology, replicas too */
    KW_TO_LIVE_NODES, /* the same without those that the cluster takes for failed */
};

struct kw_broadcast_options {
    bool (*merge)(struct kw_worker *worker, struct kw_request *parent); /* makes the reply; see struct kw_group */
    enum kw_broadcast_to to;
    struct kw_node *only; /* borrowed; the shard of this primary and no other; NULL: as `to` says */
    bool by_slot;         /* to the owner of `slot`, whoever that is when the command is sent */
    uint16_t slot;
    bool tolerant;     /* a part that fails does not make the whole fail */
    bool plain;        /* the nodes answer in RESP2, whatever the client speaks */
    bool blocks;       /* the command blocks; needs own_links. Later commands of the client wait */
    uint64_t block_us; /* its own timeout; 0: none */
    bool asks_run;     /* merge needs to know which process has answered: part->link->run */
    uint32_t skip;     /* replies in front of the one that counts (MULTI) */
    bool own_links;    /* use private links: a script on a shared one holds it until it ends */
    bool admin;        /* send it as the configured user; implied where the restricted one may not run it */
    uint64_t wait_us;  /* timeout of a part, if shorter than request-timeout; 0: request-timeout */
    void *context;     /* own; freed by free_context */
    void (*free_context)(void *context);
};

/* Sends `frame` (RESP) to these nodes. The client gets an error when there is no topology yet. */
void kw_broadcast(struct kw_pipeline *pipeline, const struct kw_command *cmd, const char *frame, size_t len,
                  const struct kw_broadcast_options *options);

/*
 * One more step of a broadcast to a single node, whose merge has answered false: `frame` goes to options->only or to
 * the owner of a slot, then the same merge is called again. Not from within a merge; the client must be there.
 */
void kw_broadcast_more(struct kw_request *parent, const char *frame, size_t len,
                       const struct kw_broadcast_options *options);

/*
 * Starts another round of a broadcast whose merge has returned false. Keeps the merge function and the context, and
 * takes everything else from `options`. Do not call it from a merge function. The client must still be connected.
 */
void kw_broadcast_again(struct kw_request *parent, const char *frame, size_t len,
                        const struct kw_broadcast_options *options);

/* The function that merges the replies to `cmd`, by its row in the command table. */
typedef bool (*kw_merge_fn)(struct kw_worker *worker, struct kw_request *parent);
kw_merge_fn kw_merge_for(const struct kw_command *cmd, enum kw_serve serve);

/* The address of the node that a part of a broadcast was for. Borrowed for the call of merge. */
const char *kw_group_part_name(const struct kw_worker *worker, const struct kw_request *part);

#endif
