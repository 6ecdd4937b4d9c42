/*
 * Private links connect and log in a few at a time, in FIFO order. Otherwise, a burst could fill the node's reserve
 * before any of them has checked it (login.h). A TLS handshake also takes about 1 ms of the node's only thread, so
 * thousands at once could make it look dead. Shared links never wait. Worker thread only.
 */
#ifndef KW_PROXY_UPSTREAM_HANDSHAKES_H
#define KW_PROXY_UPSTREAM_HANDSHAKES_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>

struct kw_link;

/* Per-node state. Zero-initialize it. */
struct kw_handshakes {
    TAILQ_HEAD(, kw_link) waiting; /* borrowed */
    unsigned running;
    uint64_t grace_until_us; /* queued links do not time out before this */
};

/* Per-link state. Zero-initialize it. */
struct kw_handshake_ticket {
    TAILQ_ENTRY(kw_link) entry;
    enum { KW_HANDSHAKE_NONE, KW_HANDSHAKE_WAITING, KW_HANDSHAKE_RUNNING } state;
};

/* Returns true if a new link may connect now. Otherwise it is queued until kw_handshakes_release() returns it. */
bool kw_handshakes_acquire(struct kw_link *link);

/* Call when the link has logged in, completed TLS or is closing. Returns the next link to connect, or NULL. */
struct kw_link *kw_handshakes_release(struct kw_link *link);

/* Returns true if the link is queued. With TLS, the node must also have completed a handshake within connect-timeout.
 */
bool kw_handshakes_is_progressing(const struct kw_link *link, uint64_t now_us);

#endif
