/* What a run works for: the job of one client, or a batch of them. */
#pragma once

#include "cluster/txn/txn.h"
#include "proxy/core/request.h"

struct kw_watch_set;

struct kw_txn_job {
    struct kw_txn_program program;
    struct kw_script *embedded;      /* a reference that keeps program.runtime alive, or NULL */
    struct kw_request *client;       /* gets `is_async`, so the transaction finishes even if the client disconnects */
    struct kw_watch_set *watches;    /* owned; the client's WATCH state, or NULL */
    bool takes_token, expects_reads; /* see struct kw_txn_options */
    const char *token_refusal;       /* likewise */
    bool is_node_wide;               /* one of its scripts may call FLUSHDB or a similar command */
    bool may_publish;                /* one of its commands or scripts may send a message */
    struct kw_txn_history history;   /* from its canceled batches */
    bool is_resent;                  /* a node has lost its writes, and it runs again */
    /* If set, receives the reply once instead of the client, and may modify it. */
    void (*on_reply)(void *ctx, struct kw_str *reply);
    void *ctx;
};

/* Where a transaction has spent its time, for the slow log. */
struct kw_txn_timing {
    uint64_t lock_us, commands_us; /* spent on locks, and with a step in flight that runs commands */
    uint64_t locking_since_us;     /* 0 unless it is taking or waiting for locks */
    uint64_t replied_us;           /* when the last step that runs commands replied */
    uint64_t round_trip_us;        /* of the fastest step; 0: none yet */
    unsigned rounds;               /* the round trips in `commands_us` */
    uint64_t elapsed_us;           /* from its first step until its reply */
};

/* Identifies the transactions whose replies are likely to have similar sizes. */
struct kw_txn_shape {
    uint16_t index;
    bool reads;
};

/*
 * A transaction in its client's pipeline (pipeline.c). Its request owns it. While it is a member of a batch, only the
 * batch's worker may change the fields from `next` on, and no worker may change the program.
 */
struct kw_queued_txn {
    struct kw_txn_job job;
    struct kw_worker *worker; /* the client's */
    uint64_t client_id;
    struct kw_order_txn order;
    struct kw_durability durability; /* see kw_durable_required() */
    struct kw_txn_shape shape;       /* with order.may_merge */

    struct kw_queued_txn *next; /* in its batch */
    size_t first_command;       /* its position in the batch's program */
    uint64_t arrived_us;        /* on the batch's worker */
    struct kw_str reply;        /* owned; empty if it must run again, alone */
    struct kw_txn_summary summary;
    struct kw_txn_timing timing;
    size_t max_batch_count; /* SIZE_MAX until a batch of it is split */
    bool follows_relative;  /* an earlier request of its client is in the same batch */
    bool was_merged;        /* its batch had other members */
};

/* The request must be a transaction in its client's pipeline. */
static inline struct kw_queued_txn *kw_queued_txn_of(const struct kw_request *req) {
    return KW_CONTAINER_OF(req->order.txn, struct kw_queued_txn, order);
}

/* Transactions that run as one program, in this order. An empty batch is all zeros. */
struct kw_txn_batch {
    struct kw_queued_txn *first, *last;
    size_t count, keys, bytes, reply_bytes; /* of all that it has had; the last is a prediction */
    size_t max_count;
    uint64_t oldest_us, newest_us; /* the range of its members' `since_us` */
};
