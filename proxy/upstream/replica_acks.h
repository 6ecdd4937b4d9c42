/*
 * Confirms that replicas have the writes sent on a link (the `durable` setting). This is group commit: one WAIT follows
 * each batch, and the link holds later writes for the next batch until it returns. Worker thread only.
 *
 * Since Redis 7.2, WAIT covers only the connection's own last change. A write that changes nothing, such as a retried
 * SADD, still depends on what other connections wrote. A barrier therefore precedes each WAIT: a replicated no-op,
 * which moves the connection's offset to the end of the replication stream. If the node rejects the barrier, as it does
 * above maxmemory, the offsets in INFO are compared instead, which is slower.
 *
 * INFO follows each WAIT, to verify that the node was a primary throughout (node_history.h).
 *
 * WAIT blocks everything after it on its connection. So durable writes have separate shared links (KW_LINK_DURABLE),
 * and a slow replica does not delay other clients' reads.
 */
#pragma once

#include "proxy/core/request.h"

struct kw_replica_acks {
    struct kw_request *unconfirmed; /* list of writes whose replies await WAIT; see request/durable.h */
    uint64_t due_us;                /* start of the oldest write that needs a WAIT; 0: none */
    uint64_t sent_us;               /* when the WAIT in flight was queued; 0: none */
    uint64_t sent_end;              /* the bytes after this value of link->enqueued are held until it returns */
    unsigned due;                   /* replicas for the next WAIT: the maximum of its writes */
    unsigned wanted;                /* replicas for the current or last WAIT */
    unsigned lacking;               /* fewer than this many confirmed recently; 0: enough did */
    unsigned poll_ms;               /* time allowed for this offset comparison; 0: the barrier is used */
    uint64_t offset;                /* the primary's offset that they must reach in that comparison */
    unsigned count;                 /* the reply to the last WAIT */
    bool barrier_failed;            /* that count is only an upper bound */
    bool demoted;                   /* the node was demoted while requests were in flight; see node_history.h */
};

/* Schedules a WAIT for the next flush. `since_us` is when the first write that it covers was received. */
void kw_replica_acks_schedule(struct kw_link *link, uint64_t since_us, unsigned replicas);

/* Queues WAIT before a flush, if due_us or sent_us is set. Returns false if the link must not write now. */
bool kw_replica_acks_flush(struct kw_link *link);

/*
 * Queues WAIT, whose reply goes to `handler`. Its request has `has_queue_error` if the node has rejected the barrier.
 * Returns 0 or KW_ENOMEM.
 */
int kw_replica_acks_send_wait(struct kw_link *link, const struct kw_reply_handler *handler, bool with_barrier,
                              unsigned replicas, uint64_t limit_ms);

/* Appends the barrier command to a frame. It has one reply. */
void kw_replica_acks_append_barrier(struct kw_str *frame);

/*
 * Returns true if a write that needs this many replicas is likely to time out, because too few confirmed the last batch
 * or the current WAIT is slow. Schedules another check if needed.
 */
bool kw_replica_acks_is_stuck(struct kw_link *link, unsigned replicas);
