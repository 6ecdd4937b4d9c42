/*
 * One round of waiting for a primary's replicas: a barrier, WAIT and INFO. cluster/failover/acks.h decides what the
 * replies prove. Durable writes (replica_acks.h) and the steps of transactions (txn/steps/replication.c) repeat rounds
 * until their writes are safe. Each round is short and uses the current in-sync set, so a wait ends when the leader
 * removes a member. Worker thread only.
 *
 * Since Redis 7.2, WAIT covers only the connection's own last change. A write that changes nothing, such as a retried
 * SADD, still depends on what other connections wrote. The barrier is a replicated no-op, which moves the connection's
 * offset to the end of the replication stream. If the node rejects it, as it does above maxmemory, the replicas must
 * reach the offset in INFO instead, which takes another round.
 *
 * INFO also verifies that the node was a primary throughout (node_history.h).
 */
#pragma once

#include "cluster/failover/acks.h"
#include "proxy/core/request.h"

/* The rounds for some writes on one link. Zero it before the first one. */
struct kw_replica_round {
    unsigned wanted, count; /* the argument of the last WAIT, and its reply */
    unsigned poll_ms;       /* the time that the last WAIT got, if it asked for more replicas than the writes need */
    bool is_repeated;       /* a round has been sent for these writes */
    bool count_is_valid;    /* the node has accepted the barrier */
    bool reads_lease;       /* the last INFO includes the section of the module */
};

/* What a round is for, and where its replies go. */
struct kw_replica_round_request {
    struct kw_durability durability;
    bool needs_barrier;                    /* the writes may depend on those of another connection */
    const struct kw_reply_handler *count;  /* static; calls kw_replica_round_take_count() */
    const struct kw_reply_handler *status; /* static, with `keeps_reply`; calls kw_replica_round_take_status() */
    void *context;                         /* borrowed; for both handlers */
};

enum kw_replica_round_status {
    KW_ROUND_VALID,
    KW_ROUND_DEMOTED,    /* the node may have lost its role, and the writes with it */
    KW_ROUND_UNREADABLE, /* it has rejected INFO */
};

/* Queues a round after the writes on the link. Returns 0 or KW_ENOMEM. */
int kw_replica_round_send(struct kw_replica_round *round, struct kw_link *link,
                          const struct kw_replica_round_request *request);

/* Takes the reply to WAIT. Returns false if it is an error, which leaves the writes in doubt. */
bool kw_replica_round_take_count(struct kw_replica_round *round, struct kw_link *link, const struct kw_request *wait,
                                 const char *text, size_t len);

/* Takes the reply to INFO, and sets `acks` if the result is KW_ROUND_VALID. */
enum kw_replica_round_status kw_replica_round_take_status(const struct kw_replica_round *round, struct kw_link *link,
                                                          const struct kw_request *info, struct kw_acks *acks);

/* Returns how many replicas of this primary a failover may promote. */
unsigned kw_replica_round_count_awaited(const struct kw_node *node);

/* Appends the barrier command to a frame. It has one reply. */
void kw_replica_round_append_barrier(struct kw_str *frame);
