/*
 * The listening sockets and incoming handshakes. Beyond `pending_max`, a new connection evicts the oldest. A real peer
 * authenticates within milliseconds, so idle connections cannot lock it out.
 */
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "raft/store/transport_filter.h"
#include "raft/store/transport_internal.h"

enum { BACKLOG = 511 };

static void on_link_done(struct kw_meta_link *link, uv_tcp_t *tcp) {
    struct kw_meta_incoming *conn = KW_CONTAINER_OF(link, struct kw_meta_incoming, link);
    struct kw_meta_transport *transport = link->transport;
    struct kw_handshake *shake = &link->shake;
    TAILQ_REMOVE(&transport->incoming, conn, entry);
    if (tcp && shake->purpose == KW_PURPOSE_HINT) {
        kw_hints_accept(transport, shake->peer_id, link->ip, tcp);
    } else if (tcp) {
        transport->on_accept(&transport->raft, shake->peer_id, shake->peer_address, (uv_stream_t *)tcp);
        kw_filter_watch(KW_CONTAINER_OF(tcp, struct kw_filtered, tcp), shake->peer_id, &transport->stats.unchecked);
    }
    kw_free(conn);
    kw_transport_unref(transport);
}

static void drop_oldest(struct kw_meta_transport *transport) {
    struct kw_meta_incoming *conn = TAILQ_FIRST(&transport->incoming);
    while (conn && conn->link.outcome != KW_LINK_OPEN) conn = TAILQ_NEXT(conn, entry);
    if (conn) kw_link_fail(&conn->link, KW_LINK_EVICTED);
}

static void on_connection(uv_stream_t *listener, int status) {
    struct kw_meta_transport *transport = listener->data;
    struct kw_meta_incoming *conn = kw_calloc(1, sizeof(*conn));
    if (status == 0) status = kw_link_open(&conn->link, transport, on_link_done);
    if (status != 0) {
        kw_log_limited(&transport->accept_log, KW_LOG_WARNING,
                       "metadata transport: Cannot accept a connection: %s. If the process is out of file descriptors, "
                       "raise the limit (ulimit -n, LimitNOFILE=).",
                       uv_strerror(status));
        kw_free(conn);
        return;
    }
    transport->objects++;
    TAILQ_INSERT_TAIL(&transport->incoming, conn, entry);
    if (uv_accept(listener, (uv_stream_t *)conn->link.tcp) != 0) {
        kw_link_fail(&conn->link, KW_LINK_CANCELED);
        return;
    }
    if (transport->pending >= transport->options.pending_max) drop_oldest(transport);
    kw_link_accept(&conn->link);
}

/* Returns 0 or a libuv error. */
static int listen_on(struct kw_meta_transport *transport, int fd) {
    uv_tcp_t *listener = &transport->listeners[transport->listener_count];
    int err = uv_tcp_init(transport->loop, listener);
    if (err) {
        close(fd);
        return err;
    }
    transport->listener_count++;
    transport->objects++;
    listener->data = transport;
    err = uv_tcp_open(listener, fd);
    if (err) {
        close(fd);
        return err;
    }
    return uv_listen((uv_stream_t *)listener, BACKLOG, on_connection);
}

int kw_listen_open(struct kw_meta_transport *transport) {
    int fds[KW_BIND_MAX];
    char *why = transport->raft.errmsg;
    size_t why_size = sizeof(transport->raft.errmsg);
    int err = 0;
    int count = kw_bind_open(fds, transport->bind, transport->options.raft_port, BACKLOG, why, why_size);
    for (int i = 0; i < count; i++) {
        int rc = listen_on(transport, fds[i]);
        if (rc) err = rc;
    }
    if (err) snprintf(why, why_size, "Cannot listen on port %u: %s.", transport->options.raft_port, uv_strerror(err));
    return count < 0 || err ? RAFT_IOERR : 0;
}

static void on_listener_closed(uv_handle_t *handle) {
    kw_transport_unref(handle->data);
}

void kw_listen_close(struct kw_meta_transport *transport) {
    for (unsigned i = 0; i < transport->listener_count; i++) {
        uv_close((uv_handle_t *)&transport->listeners[i], on_listener_closed);
    }
    for (struct kw_meta_incoming *conn = TAILQ_FIRST(&transport->incoming); conn; conn = TAILQ_NEXT(conn, entry)) {
        kw_link_fail(&conn->link, KW_LINK_CANCELED);
    }
}
