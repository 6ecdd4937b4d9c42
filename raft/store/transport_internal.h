/*
 * What the files of the transport share. While a connection is authenticated it is a link (transport_link.c), which is
 * part of a guest on the accepting side (transport_listen.c) and of a dial on the other (transport_dial.c). Then it
 * belongs to libraft or to the crash hint (hint.c).
 *
 * Each of these objects, and each socket that is ours, is counted in `objects` until its last handle has closed; the
 * transport is closed when none is left. Sockets are allocated with raft_malloc, since libraft frees them.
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

/* How a link ended. The first ones are counted and logged as refusals. */
enum kw_link_end {
    KW_LINK_OPEN,
    KW_LINK_PROVED,
    KW_LINK_REFUSED,  /* shake.reason says why */
    KW_LINK_LATE,     /* its time was up */
    KW_LINK_GONE,     /* the peer closed, or the network */
    KW_LINK_CROWDED,  /* too many that had not proved themselves; this was the oldest */
    KW_LINK_CANCELED, /* by us */
};

struct kw_meta_link {
    struct kw_meta_transport *transport; /* ref */
    uv_tcp_t *tcp;                       /* own, a struct kw_filtered; NULL once handed over */
    uv_timer_t deadline;
    unsigned open; /* handles not closed yet */
    enum kw_link_end end;
    bool accepted;
    char host[KW_LINK_HOST_SIZE]; /* of the peer, for people */
    struct kw_handshake shake;
    /* Runs once, from the loop, when no handle of the link is open: `tcp` is its owner's now, NULL if the link failed.
     * The link's memory is the owner's. */
    void (*ended)(struct kw_meta_link *link, uv_tcp_t *tcp);
};

/* Makes the socket and starts the clock. 0, or a libuv error: then nothing is to be ended. */
int kw_link_open(struct kw_meta_link *link, struct kw_meta_transport *transport,
                 void (*ended)(struct kw_meta_link *link, uv_tcp_t *tcp));
/* The socket is connected: shakes hands. */
void kw_link_accept(struct kw_meta_link *link);
void kw_link_dial(struct kw_meta_link *link, const char *host, uint64_t id, enum kw_handshake_purpose purpose);
/* Ends it now, if nothing has. */
void kw_link_fail(struct kw_meta_link *link, enum kw_link_end end);

/* A connection that was accepted, until its link has ended. */
struct kw_meta_guest {
    struct kw_meta_link link;
    TAILQ_ENTRY(kw_meta_guest) entry;
};

struct kw_meta_dial {
    struct kw_meta_link link;
    LIST_ENTRY(kw_meta_dial) entry;
    struct kw_meta_transport *transport; /* ref */
    uint64_t id;
    enum kw_handshake_purpose purpose;
    struct kw_meta_address address;
    struct kw_dial *connecting; /* until there is a link */
    struct kw_dial_memory memory;
    unsigned unproved; /* connections whose handshake failed */
    uv_timer_t cancel; /* never started: closing it calls back on a later turn */
    bool canceled;
    void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled);
    void *ctx;
};

/*
 * Connects to node `id` at `address` (host:port:raftport) and shakes hands. `done` runs once, from the loop: the socket
 * is the caller's then, or NULL. NULL instead of a dial: the address makes no sense; why is
 * in the transport's errmsg.
 */
struct kw_meta_dial *kw_meta_dial_start(struct kw_meta_transport *transport, uint64_t id, const char *address,
                                        enum kw_handshake_purpose purpose,
                                        void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled), void *ctx);
void kw_meta_dial_cancel(struct kw_meta_dial *dial); /* `done` still runs */

/* Binds what `bind` names. 0, or RAFT_IOERR with errmsg. */
int kw_listen_open(struct kw_meta_transport *transport);
void kw_listen_close(struct kw_meta_transport *transport);

/* ---- hint.c */
struct kw_hints {
    struct kw_hint *dialled; /* own: one a peer */
    struct kw_heard *heard;  /* own: what peers have dialled, one a peer */
};

/* A peer's connection, which is ours from here on; an older one of the same peer is closed. */
void kw_hints_take(struct kw_meta_transport *transport, uint64_t id, uv_tcp_t *tcp);
/* Closes all connections. kw_meta_transport_ask() and kw_meta_transport_level() return 0 from then on. */
void kw_hints_close(struct kw_meta_transport *transport);

struct kw_meta_transport {
    struct raft_uv_transport raft;
    uv_loop_t *loop; /* ref */
    struct kw_handshake_self self;
    char *bind, *secret; /* own */
    struct kw_meta_transport_options options;

    raft_uv_accept_cb on_accept;
    raft_uv_transport_close_cb on_closed;
    uv_tcp_t listeners[KW_BIND_MAX];
    unsigned listener_count;
    TAILQ_HEAD(, kw_meta_guest) guests; /* oldest first */
    unsigned pending;                   /* guests that neither have proved themselves nor are being closed */
    LIST_HEAD(, kw_meta_dial) dials;
    struct kw_hints hints;
    uv_timer_t last; /* so that even a transport with nothing open closes on a later turn */
    unsigned objects;
    bool opened, closing;

    struct kw_meta_transport_facts facts;
    struct kw_log_limit refusals[KW_REASON_COUNT], lates, crowds, accepts;
};

/* One object of the transport has gone. */
void kw_transport_gone(struct kw_meta_transport *transport);

#endif
