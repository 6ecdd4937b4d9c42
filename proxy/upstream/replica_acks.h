/*
 * Confirms that replicas have the writes sent on a link (the `durable` setting). This is group commit: one round
 * (replica_round.h) follows each batch, and the link holds later writes for the next batch until it returns. Worker
 * thread only.
 *
 * Usually, that round confirms the batch. Otherwise, rounds are repeated until request-timeout. They follow the writes
 * that were held, so the link then has two batches: the oldest one, and all later writes.
 *
 * WAIT blocks everything after it on its connection. So durable writes have separate shared links (KW_LINK_DURABLE),
 * and a slow replica does not delay other clients' reads.
 */
#pragma once

#include "proxy/upstream/replica_round.h"

/* Writes that wait for the same rounds. A batch outlives their requests, because kw_durable_may_ask() depends on it. */
struct kw_replica_batch {
    struct kw_durability durability; /* satisfies each of them */
    uint64_t start_us;               /* when the oldest one was received */
    uint64_t sent_us;                /* when its first round was queued; 0: there is no batch */
    uint64_t offset;                 /* see kw_acks_locate() */
};

struct kw_replica_acks {
    struct kw_request *unconfirmed; /* list of writes whose replies await a round; see request/durable/confirmation.h */
    uint64_t due_us;                /* start of the oldest write that needs a round; 0: none */
    uint64_t sent_us;               /* when the round in flight was queued; 0: none */
    uint64_t sent_end;              /* the bytes after this value of link->enqueued are held until it returns */
    struct kw_replica_batch oldest, later;
    struct kw_replica_round round;
    struct kw_durability due;     /* of the writes that no round follows yet */
    struct kw_durability lacking; /* a batch has recently waited in vain for this many replicas, or for the set */
    bool has_timed_out;           /* with `lacking`: that wait has lasted for request-timeout */
    bool demoted;                 /* the node was demoted while requests were in flight; see node_history.h */
};

/* What the rounds on all links have shown about a node. */
struct kw_node_acks {
    /* As a primary. */
    bool lags;                             /* the last WAIT has timed out */
    unsigned online;                       /* replicas that it has listed in the last round of a batch */
    uint64_t confirmed_us[KW_DURABLE_MAX]; /* entry i: `sent_us` of the last batch that i + 1 replicas have confirmed */
    /* As a replica. */
    uint64_t identified_until_us; /* see kw_acks_replica */
    uint64_t left_us;             /* when the topology last showed that it has left the in-sync set; 0: never */
};

/* The result of a round, for kw_link_user.confirmed. */
struct kw_replica_acks_result {
    struct kw_acks acks;
    uint64_t expired_offset; /* the writes up to it have run out of time; 0: none has */
    const char *doubt;       /* borrowed; why no write can be confirmed anymore, or NULL */
};

/* Schedules a round for the next flush. `since_us` is when the first write that it covers was received. */
void kw_replica_acks_schedule(struct kw_link *link, uint64_t since_us, struct kw_durability durability);

/* Queues the round before a flush, if due_us or sent_us is set. Returns false if the link must not write now. */
bool kw_replica_acks_flush(struct kw_link *link);

/* Checks whether the replicas would confirm such a write, unless the link is checking already. */
void kw_replica_acks_probe(struct kw_link *link, struct kw_durability durability);

/*
 * Returns true if a write with this durability would have to wait long, because an earlier batch has, or because the
 * current round is slow. Schedules another check if needed.
 */
bool kw_replica_acks_is_stuck(struct kw_link *link, struct kw_durability durability);

/* Returns true if a batch whose first round was queued by `at_us` is still waiting. */
static inline bool kw_replica_acks_is_pending(const struct kw_replica_acks *confirm, uint64_t at_us) {
    return confirm->oldest.sent_us && confirm->oldest.sent_us <= at_us;
}
