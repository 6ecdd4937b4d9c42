/*
 * The crash hint: a connection to each peer, which the peer's kernel closes when its process exits for any reason. This
 * detects a crash within one network delay. A frozen process or a lost host is detected only by missed heartbeats.
 *
 * The connection also carries ReadIndex term queries. The leader sends a sequence number (u64, little-endian), and the
 * peer replies with that number and its current term. If that is the leader's term, the peer had not voted for a newer
 * leader when the query was sent. A quorum of such replies confirms leadership without a disk write.
 *
 * This node sends queries on its `outbound` connections and replies on the `inbound` ones. A member's outbound
 * connection is connecting (`dial`), up, or waiting 150 ms to reconnect (`retry`). Runs on the loop thread.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "raft/crash_hint.h"
#include "raft/pages/bytes.h"
#include "raft/transport_internal.h"

enum { RETRY_MS = 150, QUERY_BYTES = 8, REPLY_BYTES = 16, INPUT_BYTES = 128 };

struct connection {
    uv_tcp_t *tcp; /* owned; NULL if it is down */
    unsigned char in[INPUT_BYTES];
    size_t in_len;
};

/* A node that has been a member, or has authenticated. The record lasts as long as the transport. */
struct kw_hint {
    struct kw_hint *next;
    struct kw_raft_transport *transport; /* borrowed */
    uint64_t id;
    char *address; /* owned; NULL unless the node is a member */
    bool was_member;
    struct kw_raft_dial *dial;
    uv_timer_t retry;
    struct connection outbound, inbound;
    unsigned level;                /* the peer's format level, from the handshake of `outbound` */
    char source[INET6_ADDRSTRLEN]; /* of `inbound`; empty if unusable */
};

static struct kw_hint *find(const struct kw_raft_transport *transport, uint64_t id) {
    struct kw_hint *hint = transport->hints;
    while (hint && hint->id != id) hint = hint->next;
    return hint;
}

static struct kw_hint *find_or_add(struct kw_raft_transport *transport, uint64_t id) {
    KW_ASSERT(transport->self.id && !transport->closing);
    struct kw_hint *hint = find(transport, id);
    if (hint) return hint;
    hint = kw_malloc(sizeof(*hint));
    *hint = (struct kw_hint){.next = transport->hints, .transport = transport, .id = id};
    uv_timer_init(transport->loop, &hint->retry);
    hint->retry.data = hint;
    transport->hints = hint;
    return hint;
}

/* ---- connections */

/* Drops `done` bytes, and moves any partial frame to the front. */
static void consume(struct connection *connection, size_t done) {
    KW_ASSERT(done <= connection->in_len);
    connection->in_len -= done;
    memmove(connection->in, connection->in + done, connection->in_len);
}

static void on_alloc(uv_handle_t *handle, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    struct connection *connection = handle->data;
    *buf = uv_buf_init((char *)connection->in + connection->in_len, (unsigned)(INPUT_BYTES - connection->in_len));
}

static void on_tcp_closed(uv_handle_t *handle) {
    struct kw_raft_transport *transport = handle->data;
    raft_free(handle);
    kw_raft_transport_unref(transport);
}

/* The close callback frees the handle. No more read callbacks run. */
static void disconnect(struct kw_hint *hint, struct connection *connection) {
    if (!connection->tcp) return;
    hint->transport->objects++;
    connection->tcp->data = hint->transport;
    uv_close((uv_handle_t *)connection->tcp, on_tcp_closed);
    connection->tcp = NULL;
}

/* Takes ownership of the socket and starts reading. If that fails, the connection stays down. */
static void adopt(struct kw_hint *hint, struct connection *connection, uv_tcp_t *tcp, uv_read_cb on_read) {
    *connection = (struct connection){.tcp = tcp};
    tcp->data = connection;
    if (uv_read_start((uv_stream_t *)tcp, on_alloc, on_read) != 0) disconnect(hint, connection);
}

/* ---- outbound */

static void hint_dial(struct kw_hint *hint);

static void on_retry(uv_timer_t *timer) {
    hint_dial(timer->data);
}

static void hint_lost(struct kw_hint *hint) {
    KW_ASSERT(hint->outbound.tcp && hint->address);
    const struct kw_raft_transport_options *options = &hint->transport->options;
    disconnect(hint, &hint->outbound);
    uv_timer_start(&hint->retry, on_retry, RETRY_MS, 0);
    if (options->on_peer) options->on_peer(options->ctx, hint->id, false);
}

/* Only the last reply matters, because it also covers all earlier queries. */
static void on_replies(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf KW_UNUSED) {
    struct kw_hint *hint = KW_CONTAINER_OF(stream->data, struct kw_hint, outbound);
    const struct kw_raft_transport_options *options = &hint->transport->options;
    if (count < 0) {
        hint_lost(hint);
        return;
    }
    hint->outbound.in_len += (size_t)count;
    size_t complete = hint->outbound.in_len / REPLY_BYTES * REPLY_BYTES;
    if (complete == 0) return;
    const unsigned char *last = hint->outbound.in + complete - REPLY_BYTES;
    uint64_t number = kw_get64(last), term = kw_get64(last + 8);
    consume(&hint->outbound, complete);
    if (options->on_term) options->on_term(options->ctx, hint->id, number, term);
}

/* Drops the query for a peer whose send buffer is full. The next query may get through. */
unsigned kw_crash_hint_query_terms(struct kw_raft_transport *transport, uint64_t number) {
    char query[QUERY_BYTES];
    kw_put64(query, number);
    uv_buf_t buf = uv_buf_init(query, sizeof(query));
    unsigned sent_count = 0;
    for (struct kw_hint *hint = transport->hints; hint; hint = hint->next) {
        int sent = hint->outbound.tcp ? uv_try_write((uv_stream_t *)hint->outbound.tcp, &buf, 1) : UV_ENOTCONN;
        if (sent > 0 && sent < QUERY_BYTES) hint_lost(hint); /* a partial write breaks the framing */
        sent_count += sent == QUERY_BYTES;
    }
    return sent_count;
}

unsigned kw_crash_hint_peer_level(const struct kw_raft_transport *transport, uint64_t id) {
    const struct kw_hint *hint = find(transport, id);
    return hint && hint->outbound.tcp ? hint->level : 0;
}

static void on_dialed(void *ctx, uv_tcp_t *tcp, bool canceled) {
    struct kw_hint *hint = ctx;
    const struct kw_raft_transport_options *options = &hint->transport->options;
    KW_ASSERT(!tcp || !canceled);
    if (tcp) {
        hint->level = kw_raft_transport_dial_level(hint->dial);
        adopt(hint, &hint->outbound, tcp, on_replies);
    }
    hint->dial = NULL;
    if (hint->outbound.tcp) {
        if (options->on_peer) options->on_peer(options->ctx, hint->id, true);
    } else if (hint->address) {
        uv_timer_start(&hint->retry, on_retry, canceled ? 0 : RETRY_MS, 0); /* canceled: the address has changed */
    }
}

static void hint_dial(struct kw_hint *hint) {
    KW_ASSERT(!hint->dial && !hint->outbound.tcp && hint->address);
    hint->dial =
        kw_raft_transport_dial_start(hint->transport, hint->id, hint->address, KW_PURPOSE_HINT, on_dialed, hint);
    if (!hint->dial) uv_timer_start(&hint->retry, on_retry, RETRY_MS, 0);
}

/* Closes the outbound connection without reporting that, and stops reconnecting. */
static void forget_address(struct kw_hint *hint) {
    if (hint->dial) kw_raft_transport_dial_cancel(hint->dial);
    disconnect(hint, &hint->outbound);
    uv_timer_stop(&hint->retry);
    kw_free(hint->address);
    hint->address = NULL;
}

void kw_crash_hint_set_peers(struct kw_raft_transport *transport, const struct raft_configuration *conf) {
    if (transport->closing) return;
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id != transport->self.id) find_or_add(transport, conf->servers[i].id)->was_member = true;
    }
    for (struct kw_hint *hint = transport->hints; hint; hint = hint->next) {
        const struct raft_server *server = kw_raft_transport_find_server(conf, hint->id);
        if (server && hint->address && strcmp(hint->address, server->address) == 0) continue;
        forget_address(hint);
        if (!server) continue;
        hint->address = kw_strdup(server->address);
        if (!hint->dial) hint_dial(hint);
    }
}

/* ---- inbound */

/* Returns false if the replies could not be sent. */
static bool reply_to_queries(struct connection *inbound, const struct kw_raft_transport_options *options) {
    unsigned char replies[INPUT_BYTES / QUERY_BYTES * REPLY_BYTES];
    size_t complete = inbound->in_len - inbound->in_len % QUERY_BYTES, len = 0;
    for (size_t at = 0; options->term && at < complete; at += QUERY_BYTES, len += REPLY_BYTES) {
        memcpy(replies + len, inbound->in + at, QUERY_BYTES);
        kw_put64(replies + len + QUERY_BYTES, options->term(options->ctx));
    }
    consume(inbound, complete);
    if (len == 0) return true;
    uv_buf_t buf = uv_buf_init((char *)replies, (unsigned)len);
    return uv_try_write((uv_stream_t *)inbound->tcp, &buf, 1) == (int)len;
}

static void on_queries(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf KW_UNUSED) {
    struct kw_hint *hint = KW_CONTAINER_OF(stream->data, struct kw_hint, inbound);
    if (count > 0) hint->inbound.in_len += (size_t)count;
    if (count < 0 || !reply_to_queries(&hint->inbound, &hint->transport->options)) disconnect(hint, &hint->inbound);
}

const char *kw_crash_hint_source(struct kw_raft_transport *transport, uint64_t id) {
    const struct kw_hint *hint = find(transport, id);
    return hint && hint->inbound.tcp && hint->source[0] ? hint->source : NULL;
}

bool kw_crash_hint_has_left(struct kw_raft_transport *transport, uint64_t id) {
    const struct kw_hint *hint = find(transport, id);
    return hint && hint->was_member && !hint->address && !hint->inbound.tcp;
}

void kw_crash_hint_forget_source(struct kw_raft_transport *transport, uint64_t id, const char *ip) {
    struct kw_hint *hint = find(transport, id);
    if (hint && strcmp(hint->source, ip) == 0) hint->source[0] = '\0';
}

void kw_crash_hint_accept(struct kw_raft_transport *transport, uint64_t id, const char *ip, uv_tcp_t *tcp) {
    struct kw_hint *hint = find_or_add(transport, id);
    disconnect(hint, &hint->inbound);
    adopt(hint, &hint->inbound, tcp, on_queries);
    snprintf(hint->source, sizeof(hint->source), "%s", ip);
}

/* ---- shutdown */

void kw_crash_hint_close(struct kw_raft_transport *transport) {
    for (struct kw_hint *hint = transport->hints; hint; hint = hint->next) {
        forget_address(hint);
        disconnect(hint, &hint->inbound);
        kw_raft_transport_close_handle(transport, (uv_handle_t *)&hint->retry);
    }
}

void kw_crash_hint_free(struct kw_raft_transport *transport) {
    for (struct kw_hint *hint = transport->hints, *next; hint; hint = next) {
        next = hint->next;
        kw_free(hint);
    }
}
