/*
 * The crash hint: a connection to each peer, which the peer's kernel closes when its process exits for any reason. This
 * detects a crash within one network delay. A frozen process or a lost host is detected only by missed heartbeats.
 *
 * The connection also carries ReadIndex term queries. The leader sends a sequence number (u64, little-endian), and the
 * peer replies with that number and its current term. If that is the leader's term, the peer had not voted for a newer
 * leader when the query was sent. A quorum of such replies confirms leadership without a disk write.
 *
 * This node sends queries on its `outbound` connections and replies on the `inbound` ones. An outbound connection is
 * connecting (`dial`), up (`tcp`), or waiting 150 ms to reconnect (`retry`). After removal from the list, it is freed
 * when all of these have finished. Runs on the loop thread.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "raft/pages/bytes.h"
#include "raft/transport_internal.h"

enum { RETRY_MS = 150, QUERY_BYTES = 8, REPLY_BYTES = 16, FRAMES_MAX = 8 };

struct kw_hint {
    struct kw_hint *next;
    struct kw_raft_transport *transport; /* borrowed */
    uint64_t id;
    char *address; /* owned */
    struct kw_raft_dial *dial;
    uv_tcp_t *tcp;
    unsigned level; /* the peer's format level, from the handshake */
    uv_timer_t retry;
    bool listed, closing;
    unsigned char in[REPLY_BYTES * FRAMES_MAX];
    size_t in_len;
};

struct kw_inbound_hint {
    struct kw_inbound_hint *next;
    struct kw_raft_transport *transport; /* borrowed */
    uint64_t id;
    uv_tcp_t *tcp;                 /* owned */
    char source[INET6_ADDRSTRLEN]; /* empty if unusable */
    unsigned char in[QUERY_BYTES * FRAMES_MAX];
    size_t in_len;
};

static void hint_dial(struct kw_hint *hint);

/* Drops `done` bytes, and moves any partial frame to the front. */
static void consume(unsigned char *in, size_t *in_len, size_t done) {
    KW_ASSERT(done <= *in_len);
    *in_len -= done;
    memmove(in, in + done, *in_len);
}

static void on_hint_alloc(uv_handle_t *handle, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    struct kw_hint *hint = handle->data;
    *buf = uv_buf_init((char *)hint->in + hint->in_len, (unsigned)(sizeof(hint->in) - hint->in_len));
}

static void on_inbound_alloc(uv_handle_t *handle, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    struct kw_inbound_hint *inbound = handle->data;
    *buf = uv_buf_init((char *)inbound->in + inbound->in_len, (unsigned)(sizeof(inbound->in) - inbound->in_len));
}

static void on_tcp_closed(uv_handle_t *handle) {
    struct kw_raft_transport *transport = handle->data;
    raft_free(handle);
    kw_transport_unref(transport);
}

/* The close callback frees the handle. No more read callbacks run. */
static void close_tcp(struct kw_raft_transport *transport, uv_tcp_t *tcp) {
    transport->objects++;
    tcp->data = transport;
    uv_close((uv_handle_t *)tcp, on_tcp_closed);
}

static void on_retry(uv_timer_t *timer) {
    hint_dial(timer->data);
}

static void hint_schedule_retry(struct kw_hint *hint) {
    uv_timer_start(&hint->retry, on_retry, RETRY_MS, 0);
}

static void hint_lost(struct kw_hint *hint) {
    KW_ASSERT(hint->tcp && !hint->closing);
    struct kw_raft_transport *transport = hint->transport;
    close_tcp(transport, hint->tcp);
    hint->tcp = NULL;
    hint_schedule_retry(hint);
    if (transport->options.on_peer) transport->options.on_peer(transport->options.ctx, hint->id, false);
}

/* Only the last reply matters, because it also covers all earlier queries. */
static void on_hint_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf KW_UNUSED) {
    struct kw_hint *hint = stream->data;
    struct kw_raft_transport *transport = hint->transport;
    if (count == 0) return;
    if (count < 0) {
        hint_lost(hint);
        return;
    }
    hint->in_len += (size_t)count;
    size_t complete = hint->in_len - hint->in_len % REPLY_BYTES;
    if (complete == 0) return;
    const unsigned char *last = hint->in + complete - REPLY_BYTES;
    uint64_t number = kw_get64(last), term = kw_get64(last + 8);
    consume(hint->in, &hint->in_len, complete);
    if (transport->options.on_term) transport->options.on_term(transport->options.ctx, hint->id, number, term);
}

/* Drops the query if the send buffer is full. The next query may get through. */
static bool hint_query(struct kw_hint *hint, uint64_t number) {
    unsigned char query[QUERY_BYTES];
    kw_put64(query, number);
    uv_buf_t buf = uv_buf_init((char *)query, sizeof(query));
    int sent = hint->tcp ? uv_try_write((uv_stream_t *)hint->tcp, &buf, 1) : UV_ENOTCONN;
    if (sent > 0 && sent < QUERY_BYTES) hint_lost(hint); /* a partial write breaks the framing */
    return sent == QUERY_BYTES;
}

unsigned kw_raft_transport_query_terms(struct kw_raft_transport *transport, uint64_t number) {
    unsigned sent_count = 0;
    for (struct kw_hint *hint = transport->hints.outbound; hint; hint = hint->next)
        sent_count += hint_query(hint, number);
    return sent_count;
}

unsigned kw_raft_transport_level(const struct kw_raft_transport *transport, uint64_t id) {
    const struct kw_hint *hint = transport->hints.outbound;
    while (hint && hint->id != id) hint = hint->next;
    return hint && hint->tcp ? hint->level : 0;
}

static void hint_maybe_free(struct kw_hint *hint) {
    KW_ASSERT(hint->closing);
    struct kw_raft_transport *transport = hint->transport;
    if (hint->dial || hint->retry.data) return;
    kw_free(hint->address);
    kw_free(hint);
    kw_transport_unref(transport);
}

static void on_dialed(void *ctx, uv_tcp_t *tcp, bool canceled KW_UNUSED) {
    struct kw_hint *hint = ctx;
    struct kw_raft_transport *transport = hint->transport;
    if (tcp) hint->level = kw_raft_dial_level(hint->dial);
    hint->dial = NULL;
    if (tcp && !hint->closing) {
        tcp->data = hint;
        hint->in_len = 0;
        if (uv_read_start((uv_stream_t *)tcp, on_hint_alloc, on_hint_read) == 0) {
            hint->tcp = tcp;
            if (transport->options.on_peer) transport->options.on_peer(transport->options.ctx, hint->id, true);
            return;
        }
    }
    if (tcp) close_tcp(transport, tcp);
    if (hint->closing) {
        hint_maybe_free(hint);
    } else {
        hint_schedule_retry(hint);
    }
}

static void hint_dial(struct kw_hint *hint) {
    KW_ASSERT(!hint->dial && !hint->tcp && !hint->closing);
    hint->dial = kw_raft_dial_start(hint->transport, hint->id, hint->address, KW_PURPOSE_HINT, on_dialed, hint);
    if (!hint->dial) hint_schedule_retry(hint);
}

static void hint_new(struct kw_raft_transport *transport, uint64_t id, const char *address) {
    struct kw_hint *hint = kw_malloc(sizeof(*hint));
    *hint = (struct kw_hint){.transport = transport, .id = id, .address = kw_strdup(address), .listed = true};
    transport->objects++;
    uv_timer_init(transport->loop, &hint->retry);
    hint->retry.data = hint;
    hint->next = transport->hints.outbound;
    transport->hints.outbound = hint;
    hint_dial(hint);
}

static void on_retry_closed(uv_handle_t *handle) {
    struct kw_hint *hint = handle->data;
    hint->retry.data = NULL;
    hint_maybe_free(hint);
}

/* The hint must already be unlinked. */
static void hint_close(struct kw_hint *hint) {
    KW_ASSERT(!hint->closing);
    hint->closing = true;
    if (hint->dial) kw_raft_dial_cancel(hint->dial);
    if (hint->tcp) close_tcp(hint->transport, hint->tcp);
    hint->tcp = NULL;
    uv_close((uv_handle_t *)&hint->retry, on_retry_closed);
}

/* Closes the connections whose `listed` flag is clear. */
static void prune(struct kw_hints *hints) {
    struct kw_hint **at = &hints->outbound;
    while (*at) {
        struct kw_hint *hint = *at;
        if (hint->listed) {
            at = &hint->next;
        } else {
            *at = hint->next;
            hints->pruned[hints->pruned_count++ % KW_ARRAY_LEN(hints->pruned)] = hint->id;
            hint_close(hint);
        }
    }
}

static struct kw_hint *find(struct kw_hints *hints, uint64_t id, const char *address) {
    for (struct kw_hint *hint = hints->outbound; hint; hint = hint->next) {
        if (hint->id == id && strcmp(hint->address, address) == 0) return hint;
    }
    return NULL;
}

void kw_raft_transport_peers(struct kw_raft_transport *transport, const struct raft_configuration *conf) {
    struct kw_hints *hints = &transport->hints;
    if (transport->closing) return;
    KW_ASSERT(transport->opened);
    for (struct kw_hint *hint = hints->outbound; hint; hint = hint->next) hint->listed = false;
    for (unsigned i = 0; i < conf->n; i++) {
        struct kw_hint *known = find(hints, conf->servers[i].id, conf->servers[i].address);
        if (known) known->listed = true;
    }
    prune(hints);
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *server = &conf->servers[i];
        if (server->id == transport->self.id || find(hints, server->id, server->address)) continue;
        hint_new(transport, server->id, server->address);
    }
}

static void inbound_close(struct kw_inbound_hint **at) {
    struct kw_inbound_hint *inbound = *at;
    *at = inbound->next;
    close_tcp(inbound->transport, inbound->tcp);
    kw_free(inbound);
}

static bool inbound_reply(struct kw_inbound_hint *inbound) {
    const struct kw_raft_transport *transport = inbound->transport;
    unsigned char replies[REPLY_BYTES * FRAMES_MAX];
    size_t complete = inbound->in_len - inbound->in_len % QUERY_BYTES, len = 0;
    uint64_t term = transport->options.term ? transport->options.term(transport->options.ctx) : 0;
    for (size_t at = 0; transport->options.term && at < complete; at += QUERY_BYTES, len += REPLY_BYTES) {
        memcpy(replies + len, inbound->in + at, QUERY_BYTES);
        kw_put64(replies + len + QUERY_BYTES, term);
    }
    consume(inbound->in, &inbound->in_len, complete);
    if (len == 0) return true;
    uv_buf_t buf = uv_buf_init((char *)replies, (unsigned)len);
    return uv_try_write((uv_stream_t *)inbound->tcp, &buf, 1) == (int)len;
}

static void on_inbound_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf KW_UNUSED) {
    if (count == 0) return;
    struct kw_inbound_hint *inbound = stream->data, **at = &inbound->transport->hints.inbound;
    if (count > 0) inbound->in_len += (size_t)count;
    if (count > 0 && inbound_reply(inbound)) return;
    while (*at != inbound) at = &(*at)->next;
    inbound_close(at);
}

/* Returns the list position of a peer's inbound connection, which holds NULL if there is none. */
static struct kw_inbound_hint **inbound_find(struct kw_raft_transport *transport, uint64_t id) {
    struct kw_inbound_hint **at = &transport->hints.inbound;
    while (*at && (*at)->id != id) at = &(*at)->next;
    return at;
}

const char *kw_hints_source(struct kw_raft_transport *transport, uint64_t id) {
    const struct kw_inbound_hint *inbound = *inbound_find(transport, id);
    return inbound && inbound->source[0] ? inbound->source : NULL;
}

bool kw_hints_has_left(struct kw_raft_transport *transport, uint64_t id) {
    const struct kw_hints *hints = &transport->hints;
    bool has_left = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(hints->pruned); i++) has_left |= hints->pruned[i] == id;
    for (const struct kw_hint *hint = hints->outbound; hint; hint = hint->next) has_left &= hint->id != id;
    return has_left && !*inbound_find(transport, id);
}

void kw_hints_forget_source(struct kw_raft_transport *transport, uint64_t id, const char *ip) {
    struct kw_inbound_hint *inbound = *inbound_find(transport, id);
    if (inbound && strcmp(inbound->source, ip) == 0) inbound->source[0] = '\0';
}

void kw_hints_accept(struct kw_raft_transport *transport, uint64_t id, const char *ip, uv_tcp_t *tcp) {
    struct kw_inbound_hint **at = inbound_find(transport, id);
    if (*at) inbound_close(at);
    struct kw_inbound_hint *inbound = kw_calloc(1, sizeof(*inbound));
    tcp->data = inbound;
    if (uv_read_start((uv_stream_t *)tcp, on_inbound_alloc, on_inbound_read) != 0) {
        kw_free(inbound);
        close_tcp(transport, tcp);
        return;
    }
    *inbound = (struct kw_inbound_hint){.next = transport->hints.inbound, .transport = transport, .id = id, .tcp = tcp};
    snprintf(inbound->source, sizeof(inbound->source), "%s", ip);
    transport->hints.inbound = inbound;
}

void kw_hints_close(struct kw_raft_transport *transport) {
    struct kw_hints *hints = &transport->hints;
    for (struct kw_hint *hint = hints->outbound; hint; hint = hint->next) hint->listed = false;
    prune(hints);
    while (hints->inbound) inbound_close(&hints->inbound);
}
