/*
 * The transport between metadata nodes, which implements libraft's raft_uv_transport. It resolves names asynchronously,
 * authenticates both sides (handshake.h), and passes the socket to libraft. Unauthenticated peers are limited in bytes,
 * time and connections. Sockets use TCP_NODELAY, keepalive and a 2-second TCP_USER_TIMEOUT. With TLS, traffic passes
 * through a relay (base/net/tls_relay.h), and both sides present a certificate.
 *
 * Messages from authenticated peers still pass a filter that validates lengths (filter.h).
 *
 * The same listener accepts crash hint connections (crash_hint.c). Runs on the loop thread. Callbacks never run
 * inline.
 */
#pragma once

#include <raft.h>
#include <raft/uv.h>
#include <uv.h>

#include "raft/handshake.h"

struct kw_raft_transport;

enum { KW_RAFT_SECRET_MIN = 8 }; /* bytes */

struct kw_raft_transport_options {
    const char *bind; /* space-separated listen addresses, or "*"; borrowed */
    unsigned raft_port;
    const char *secret;            /* borrowed; "" is allowed for loopback addresses only (the caller checks) */
    const char *alternate_secret;  /* borrowed; see handshake.h */
    const char *cluster;           /* 1 to 64 bytes; must match the peer's; copied */
    unsigned level;                /* the highest format level that this node supports */
    unsigned handshake_timeout_ms; /* for connecting, and again for authenticating; default 2000 */
    unsigned pending_max;          /* unauthenticated connections; the oldest is evicted; default 64 */
    /*
     * Called when an outbound crash hint connection is authenticated (`up`), and once when it breaks. Not called for
     * peers that kw_crash_hint_set_peers removed, or during shutdown. May be NULL.
     */
    void (*on_peer)(void *ctx, uint64_t id, bool up);
    /* Returns this node's term for a peer's query. If NULL, queries get no reply. */
    uint64_t (*term)(void *ctx);
    /* Reports that a peer was in `term` after query `number` was sent. */
    void (*on_term)(void *ctx, uint64_t id, uint64_t number, uint64_t term);
    /* This node's incarnation, and the check of its peers' (see handshake.h; gets `ctx`; may be NULL). */
    uint64_t incarnation;
    enum kw_handshake_reason (*check_peer)(void *ctx, uint64_t id, uint64_t incarnation, bool proved);
    /* Reports that authenticated node `by` knows this node under another incarnation. Can repeat. May be NULL. */
    void (*on_stale_incarnation)(void *ctx, uint64_t by);
    void *ctx;
};

/*
 * Creates a transport for raft_uv_init, without binding. Returns 0, or KW_EINVALID for an invalid cluster name or port,
 * or a secret that is too short.
 */
int kw_raft_transport_new(struct kw_raft_transport **out, uv_loop_t *loop,
                          const struct kw_raft_transport_options *options);
/* Returns the libraft interface, which is valid until kw_raft_transport_free. */
struct raft_uv_transport *kw_raft_transport_uv(struct kw_raft_transport *transport);
/* Call this after raft_close has called back, or before raft_init. Accepts NULL. */
void kw_raft_transport_free(struct kw_raft_transport *transport);

/* Returns the member with this ID, or NULL. */
const struct raft_server *kw_raft_transport_find_server(const struct raft_configuration *conf, uint64_t id);

/* Counters of inbound connections, for INFO. */
struct kw_raft_transport_stats {
    uint64_t accepted;
    uint64_t rejected;  /* failed the handshake, or closed, timed out or was evicted during it */
    uint64_t unchecked; /* accepted, but not filtered because libraft reads differently */
};
struct kw_raft_transport_stats kw_raft_transport_stats(const struct kw_raft_transport *transport);
