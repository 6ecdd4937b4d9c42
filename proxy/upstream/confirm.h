/*
 * Asks a node whether its replicas have what was written on a link (the setting "durable"). One WAIT stands behind all
 * writes that leave together. Until it is answered the link sends nothing more: what comes meanwhile makes the next
 * batch. Worker's thread.
 *
 * Since Redis 7.2, WAIT covers only the connection's own last change. A write that changes nothing, such as a retried
 * SADD, still depends on what other connections wrote. A barrier therefore precedes each WAIT: a replicated command
 * without any effect, which moves the connection's offset to the end of the replication stream. If the node rejects
 * the barrier, as it does above maxmemory, the offsets in INFO are compared instead, which is slower.
 *
 * WAIT holds up whatever stands behind it on its connection. So durable writes have shared links of their own
 * (KW_LINK_DURABLE), and other clients' reads go on while a replica is slow.
 */
#ifndef KW_PROXY_UPSTREAM_CONFIRM_H
#define KW_PROXY_UPSTREAM_CONFIRM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_link;
struct kw_request;
struct kw_str;

struct kw_confirm {
    struct kw_request *answered; /* list, see request/durable.h: their replies wait for WAIT to be answered */
    uint64_t due_us;             /* since when something written waits for a WAIT to be sent; 0: nothing does */
    uint64_t asked_us;           /* when the WAIT in flight was queued; 0: none is */
    uint64_t asked_end;          /* link->enqueued with its last byte */
    unsigned due;                /* how many replicas the next one asks for: the most that a write before it needs */
    unsigned wanted;             /* ... and the one in flight, or the last one */
    unsigned lacking;            /* by the last answers there are fewer than so many; 0: there were enough */
    unsigned poll_ms;            /* time that the replicas get in this comparison of offsets; 0: the barrier is used */
    uint64_t offset;             /* the primary's offset that they must reach; 0: not reported yet */
};

/* A WAIT is to leave with the next flush. `since_us`: when the first of the writes before it was received. */
void kw_confirm_due(struct kw_link *link, uint64_t since_us, unsigned replicas);

/* To be called before a flush while due_us or asked_us is set: queues WAIT. False: nothing may leave now. */
bool kw_confirm_flush(struct kw_link *link);

/* Queues a barrier for a WAIT that the caller sends itself. Its reply is dropped. Returns 0 or KW_ENOMEM. */
int kw_confirm_barrier(struct kw_link *link);

/* Appends the barrier command to a frame. It has one reply. */
void kw_confirm_append_barrier(struct kw_str *frame);

/*
 * Whether another write on this shared link would wait in vain for so many replicas: fewer had the last ones, or they
 * have been silent for a while. Asks them again if need be.
 */
bool kw_confirm_is_stuck(struct kw_link *link, unsigned replicas);

#endif
