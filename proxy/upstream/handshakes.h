/*
 * Paces the TLS handshakes of a worker with one node. Each takes about a millisecond of the node's only thread. When
 * thousands of clients block at once, their links would keep it from answering anybody, and it would be taken for dead.
 * So only a few links of single clients connect at a time, in the order in which they came. Shared links never wait.
 *
 * Worker's thread.
 */
#ifndef KW_PROXY_UPSTREAM_HANDSHAKES_H
#define KW_PROXY_UPSTREAM_HANDSHAKES_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>

struct kw_link;

/* Of a node; all zeros at first. */
struct kw_handshakes {
    TAILQ_HEAD(, kw_link) waiting; /* borrowed */
    unsigned running;
    uint64_t patience_us; /* those that wait do not time out before this: the queue moves */
};

/* Of a link; all zeros at first. */
struct kw_handshake_turn {
    TAILQ_ENTRY(kw_link) entry;
    enum { KW_TURN_NONE, KW_TURN_WAITING, KW_TURN_RUNNING } state;
};

/* Whether a new link may connect now. If not, kw_handshakes_leave will return it. */
bool kw_handshakes_enter(struct kw_link *link);

/* The link has connected, or is being closed. Returns the link that is to connect in its place; NULL: none. */
struct kw_link *kw_handshakes_leave(struct kw_link *link);

/* Whether the link waits for its turn, and the node has finished another handshake within connect-timeout. */
bool kw_handshakes_advance(const struct kw_link *link, uint64_t now_us);

#endif
