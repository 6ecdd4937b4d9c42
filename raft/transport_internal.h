/* Declarations shared by transport.c and crash_hint.c. */
#pragma once

#include <sys/queue.h>

#include "base/log.h"
#include "base/net/bind.h"
#include "raft/transport.h"

/*
 * Connects to node `id` at `address` (host:port:raftport) and authenticates. `done` runs once, from the loop, and takes
 * the socket, which is NULL on failure. Returns NULL and sets the transport's errmsg if the address is invalid.
 */
struct kw_raft_dial *kw_raft_transport_dial_start(struct kw_raft_transport *transport, uint64_t id, const char *address,
                                                  enum kw_handshake_purpose purpose,
                                                  void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled), void *ctx);
/* Returns the peer's format level. Call it from `done`, after a success. */
unsigned kw_raft_transport_dial_level(const struct kw_raft_dial *dial);
void kw_raft_transport_dial_cancel(struct kw_raft_dial *dial); /* `done` still runs */

struct kw_raft_transport {
    struct raft_uv_transport raft;
    uv_loop_t *loop; /* borrowed */
    struct kw_handshake_self self;
    struct kw_raft_transport_options options;

    raft_uv_accept_cb on_accept;
    raft_uv_transport_close_cb on_closed;
    uv_tcp_t listeners[KW_BIND_MAX];
    unsigned listener_count;
    TAILQ_HEAD(, kw_raft_link) incoming; /* oldest first */
    unsigned pending;                    /* incoming connections that are still authenticating */
    LIST_HEAD(, kw_raft_dial) dials;
    struct kw_hint *hints; /* owned; one per peer */
    uv_timer_t last;       /* defers the close callback even if nothing is open */
    unsigned objects;      /* see transport.c */
    bool closing;

    struct kw_raft_transport_stats stats;
    struct kw_log_limit rejection_logs[KW_REASON_COUNT], timeout_log, eviction_log, accept_log;
};

/* Releases one reference in `objects`. The last one completes a pending close. */
void kw_raft_transport_unref(struct kw_raft_transport *transport);
/* Closes an embedded handle, and holds a reference until libuv has released it. */
void kw_raft_transport_close_handle(struct kw_raft_transport *transport, uv_handle_t *handle);
