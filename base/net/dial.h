/*
 * Connects to a TCP server: resolves its name asynchronously, tries each address in order, and hands the connected
 * descriptor to the caller, which wraps it in a stream (stream.h). A dial is a single attempt; the caller schedules
 * retries (backoff.h). Event loop thread only.
 */
#pragma once

#include <sys/socket.h>
#include <uv.h>

#include "base/base.h"

struct kw_dial;

/* State that carries over between dials to the same peer. The caller owns and zeroes it; it must outlive the dial. */
struct kw_dial_history {
    struct sockaddr_storage last_good; /* last address that responded; set by the caller; family 0 if none */
    bool unresolved;                   /* resolution failed or was canceled, so the next dial uses `last_good` */
    unsigned next_index;               /* index of the address to try first; increment it to skip an unusable one */
    unsigned address_count;            /* number of addresses that the last dial found */
};

struct kw_dial_options {
    const char *host; /* host name or numeric address; borrowed until kw_dial_start returns */
    unsigned port;
    unsigned keepalive_s;            /* idle time before TCP keepalive probes; 0 disables them */
    unsigned user_timeout_ms;        /* how long sent bytes may stay unacknowledged; 0 uses the system default */
    unsigned address_timeout_ms;     /* connect timeout per address; 0 uses the system default */
    struct kw_dial_history *history; /* may be NULL */
};

/*
 * Completion callback. On success the caller owns `fd`, which is connected, non-blocking and has TCP_NODELAY. On
 * failure `fd` is -1, and `err` is the libuv error from the last address or from name resolution.
 */
typedef void kw_dial_fn(void *ctx, int fd, int err);

/* Starts a dial. `fn` runs exactly once, asynchronously, unless the dial is canceled first. */
struct kw_dial *kw_dial_start(uv_loop_t *loop, const struct kw_dial_options *options, kw_dial_fn *fn, void *ctx);

/* Cancels the dial, so that `fn` does not run. A name resolution in progress may finish in the background. */
void kw_dial_cancel(struct kw_dial *dial);

/* Changes the `keepalive_s` of a connected socket to a positive value. */
void kw_dial_set_keepalive(int fd, unsigned idle_s);
