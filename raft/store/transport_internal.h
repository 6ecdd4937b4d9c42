/*
 * Declarations shared by the transport files. During the handshake, a connection is a link (transport_link.c), embedded
 * in an incoming connection (transport_listen.c) or a dial (transport_dial.c). It then passes to libraft or to the
 * crash hint (hint.c).
 *
 * `objects` counts these, and each socket that the transport owns, until their handles close. Sockets are allocated
 * with raft_malloc, because libraft frees them.
 */
#ifndef KW_RAFT_STORE_TRANSPORT_INTERNAL_H
#define KW_RAFT_STORE_TRANSPORT_INTERNAL_H

#include <stdbool.h>
#include <sys/queue.h>
#include <uv.h>

#include "base/log.h"
#include "base/net/bind.h"
#include "base/net/dial.h"
#include "raft/store/handshake.h"
#include "raft/store/transport.h"

enum { KW_LINK_HOST_SIZE = 80 };

/* The outcome of a link's handshake. */
enum kw_link_outcome {
    KW_LINK_OPEN,
    KW_LINK_AUTHENTICATED,
    KW_LINK_AUTH_FAILED,  /* see shake.reason */
    KW_LINK_TIMED_OUT,    /* the handshake took too long */
    KW_LINK_DISCONNECTED, /* EOF or a network error */
    KW_LINK_EVICTED,      /* the oldest of too many unauthenticated links */
    KW_LINK_CANCELED,     /* by this node */
};

struct kw_meta_link {
    struct kw_meta_transport *transport; /* borrowed */
    uv_tcp_t *tcp;                       /* an owned struct kw_filtered; NULL once handed over */
    uv_timer_t deadline;
    unsigned open; /* handles not closed yet */
    enum kw_link_outcome outcome;
    bool accepted;
    char host[KW_LINK_HOST_SIZE]; /* the peer's address, for logs */
    char ip[INET6_ADDRSTRLEN];    /* the same without the port; empty if unknown */
    struct kw_handshake shake;
    /*
     * Runs once, from the loop, after the link's handles have closed. The owner takes `tcp`, which is NULL on failure,
     * and may free the link.
     */
    void (*done)(struct kw_meta_link *link, uv_tcp_t *tcp);
};

/* Creates the socket and starts the timeout. Returns 0, or a libuv error that needs no cleanup. */
int kw_link_open(struct kw_meta_link *link, struct kw_meta_transport *transport,
                 void (*done)(struct kw_meta_link *link, uv_tcp_t *tcp));
/* These start the handshake on a connected socket. */
void kw_link_accept(struct kw_meta_link *link);
void kw_link_dial(struct kw_meta_link *link, const char *host, uint64_t id, enum kw_handshake_purpose purpose);
/* Fails the link, unless it has already failed. */
void kw_link_fail(struct kw_meta_link *link, enum kw_link_outcome outcome);

/* An accepted connection during its handshake. */
struct kw_meta_incoming {
    struct kw_meta_link link;
    TAILQ_ENTRY(kw_meta_incoming) entry;
};

struct kw_meta_dial {
    struct kw_meta_link link;
    LIST_ENTRY(kw_meta_dial) entry;
    struct kw_meta_transport *transport; /* borrowed */
    uint64_t id;
    enum kw_handshake_purpose purpose;
    struct kw_meta_address address;
    struct kw_dial *by_name, *by_source; /* the attempts to connect; both NULL during a handshake */
    struct kw_dial_history memory;       /* of `by_name` */
    unsigned failed_handshakes;          /* after `by_name` connected */
    int err;                             /* why `by_name` could not connect, or 0 */
    char source[INET6_ADDRSTRLEN];       /* the last source address tried */
    bool linked, linked_by_source;       /* a handshake is in progress, and which attempt led to it */
    uv_timer_t timer;                    /* starts `by_source`, or defers the callback after a cancellation */
    bool canceled;
    void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled);
    void *ctx;
};

/*
 * Connects to node `id` at `address` (host:port:raftport) and authenticates. `done` runs once, from the loop, and takes
 * the socket, which is NULL on failure. Returns NULL and sets the transport's errmsg if the address is invalid.
 */
struct kw_meta_dial *kw_meta_dial_start(struct kw_meta_transport *transport, uint64_t id, const char *address,
                                        enum kw_handshake_purpose purpose,
                                        void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled), void *ctx);
void kw_meta_dial_cancel(struct kw_meta_dial *dial); /* `done` still runs */

/* Listens on the `bind` addresses. Returns 0, or RAFT_IOERR and sets errmsg. */
int kw_listen_open(struct kw_meta_transport *transport);
void kw_listen_close(struct kw_meta_transport *transport);

/* ---- hint.c */
struct kw_hints {
    struct kw_hint *outbound;        /* owned; one per peer */
    struct kw_inbound_hint *inbound; /* owned; one per peer */
};

/* Takes ownership of a peer's inbound connection, and closes its previous one. */
void kw_hints_accept(struct kw_meta_transport *transport, uint64_t id, const char *ip, uv_tcp_t *tcp);
/* Returns the source IP address of a peer's open inbound connection, or NULL. Borrowed until the loop runs again. */
const char *kw_hints_source(struct kw_meta_transport *transport, uint64_t id);
/* Stops reporting the source address `ip`, because the peer could not be authenticated there. */
void kw_hints_forget_source(struct kw_meta_transport *transport, uint64_t id, const char *ip);
/* Closes all connections. kw_meta_transport_query_terms() and kw_meta_transport_level() return 0 from then on. */
void kw_hints_close(struct kw_meta_transport *transport);

struct kw_meta_transport {
    struct raft_uv_transport raft;
    uv_loop_t *loop; /* borrowed */
    struct kw_handshake_self self;
    char *bind, *secret; /* owned */
    struct kw_meta_transport_options options;

    raft_uv_accept_cb on_accept;
    raft_uv_transport_close_cb on_closed;
    uv_tcp_t listeners[KW_BIND_MAX];
    unsigned listener_count;
    TAILQ_HEAD(, kw_meta_incoming) incoming; /* oldest first */
    unsigned pending;                        /* incoming connections that are still authenticating */
    LIST_HEAD(, kw_meta_dial) dials;
    struct kw_hints hints;
    uv_timer_t last; /* defers the close callback even if nothing is open */
    unsigned objects;
    bool opened, closing;

    struct kw_meta_transport_stats stats;
    struct kw_log_limit rejection_logs[KW_REASON_COUNT], timeout_log, eviction_log, accept_log;
};

/* Releases one reference in `objects`. The last one completes a pending close. */
void kw_transport_unref(struct kw_meta_transport *transport);

#endif
