/*
 * Connects to a metadata node, sends the greeting and reads. A value that arrives in one read is passed on in place.
 * Others are buffered up to KW_META_CLIENT_REPLY_MAX, and longer ones are skipped. on_end reports a DNS, connect, read
 * or parse error once. The link is freed when its stream has closed, or at once if it has none.
 */
#include "raft/client/meta_link.h"

#include <stdatomic.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "base/resp/reply.h"
#include "base/str.h"

enum { READ_SIZE = 64 * 1024, KEEP_MAX = 256 * 1024, KEEPALIVE_S = 15 };

struct kw_meta_link {
    uv_loop_t *loop;
    const struct kw_meta_link_hooks *hooks;
    void *ctx;
    const char *secret;
    char *host;           /* owned */
    struct kw_dial *dial; /* set while connecting */
    struct kw_dial_history memory;
    struct kw_stream stream;
    bool has_stream; /* `stream` is initialized and must be closed */
    bool open;
    bool awaits_hello, awaits_guard; /* replies to the greeting */
    bool ended;                      /* on_end was called */
    bool closing;                    /* no more hooks run */
    struct kw_reply_scan scan;
    struct kw_str partial; /* owned; an incomplete value */
    bool dropping;         /* the value being read is too large */
    char buffer[READ_SIZE];
};

static _Atomic enum kw_meta_guard guard_policy = KW_META_GUARD_OFF;

void kw_meta_guard_set(enum kw_meta_guard guard) {
    atomic_store(&guard_policy, guard);
}

enum kw_meta_guard kw_meta_guard_get(void) {
    return atomic_load(&guard_policy);
}

static void fail_link(struct kw_meta_link *link, int err, const char *why) {
    if (link->closing || link->ended) return;
    link->ended = true;
    link->open = false;
    link->hooks->on_end(link->ctx, err, why);
}

/* ---- greeting ---- */

static void send_greeting(struct kw_meta_link *link) {
    struct kw_str out = {0};
    link->awaits_hello = true;
    link->awaits_guard = kw_meta_guard_get() != KW_META_GUARD_OFF;
    if (link->secret) {
        kw_resp_command(&out, "HELLO 3 AUTH default %s", link->secret);
    } else {
        kw_resp_command(&out, "HELLO 3");
    }
    if (link->awaits_guard) kw_resp_command(&out, "KEYWAY INITIALIZED");
    (void)kw_meta_link_send(link, out.data, out.len); /* a broken connection fails the next read, or times out */
    kw_str_deinit(&out);
}

static void on_greeting_reply(struct kw_meta_link *link, const char *reply, size_t len) {
    if (link->awaits_hello) {
        link->awaits_hello = false;
        if (reply[0] == '-') link->hooks->on_rejected(link->ctx, reply, len, false);
        return;
    }
    link->awaits_guard = false;
    bool unusable = kw_resp_is_error(reply, len, "EMPTY") || kw_resp_is_error(reply, len, "LOADING");
    if (unusable && kw_meta_guard_get() != KW_META_GUARD_OFF) link->hooks->on_rejected(link->ctx, reply, len, true);
}

/* ---- reading ---- */

/* `bytes` is NULL if the value was too large. */
static void dispatch(struct kw_meta_link *link, const char *bytes, size_t len) {
    struct kw_meta_push push;
    bool is_push = link->scan.first == '>';
    if (!is_push && !link->awaits_hello && !link->awaits_guard) {
        link->hooks->on_reply(link->ctx, bytes, len);
    } else if (!bytes) {
        fail_link(link, KW_ELIMIT, is_push ? "received an oversized push message" : "received an oversized reply");
    } else if (!is_push) {
        on_greeting_reply(link, bytes, len);
    } else if (kw_meta_push_parse(&push, bytes, len) == 0) {
        link->hooks->on_push(link->ctx, &push);
    } else {
        fail_link(link, KW_EPROTOCOL, "received a malformed push message");
    }
}

/* Dispatches a value, given all of it or its last piece. */
static void complete_value(struct kw_meta_link *link, const char *piece, size_t len) {
    if (link->dropping || link->partial.len + len > KW_META_CLIENT_REPLY_MAX) {
        link->dropping = false;
        dispatch(link, NULL, 0);
    } else if (link->partial.len == 0) {
        dispatch(link, piece, len);
    } else {
        kw_str_append(&link->partial, piece, len);
        dispatch(link, link->partial.data, link->partial.len);
    }
    kw_str_clear(&link->partial);
    if (link->partial.cap > KEEP_MAX) kw_str_deinit(&link->partial);
}

static void buffer_piece(struct kw_meta_link *link, const char *piece, size_t len) {
    if (!link->dropping && link->partial.len + len > KW_META_CLIENT_REPLY_MAX) {
        link->dropping = true;
        kw_str_deinit(&link->partial);
    }
    if (!link->dropping) kw_str_append(&link->partial, piece, len);
}

static void process_input(struct kw_meta_link *link, const char *at, size_t len) {
    while (len > 0 && !link->closing && !link->ended) {
        size_t used = 0;
        switch (kw_reply_scan(&link->scan, at, len, &used)) {
        case KW_REPLY_MORE: buffer_piece(link, at, len); return;
        case KW_REPLY_DONE: complete_value(link, at, used); break;
        case KW_REPLY_ERROR: fail_link(link, KW_EPROTOCOL, "received data that is not valid RESP"); return;
        }
        at += used;
        len -= used;
    }
}

static char *read_buffer(struct kw_stream *stream, size_t *size) {
    struct kw_meta_link *link = KW_CONTAINER_OF(stream, struct kw_meta_link, stream);
    *size = sizeof(link->buffer);
    return link->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_meta_link *link = KW_CONTAINER_OF(stream, struct kw_meta_link, stream);
    process_input(link, link->buffer, len);
}

static void on_stream_end(struct kw_stream *stream, int err) {
    struct kw_meta_link *link = KW_CONTAINER_OF(stream, struct kw_meta_link, stream);
    fail_link(link, KW_ELINKLOST, err == UV_EOF ? "connection closed by the node" : kw_stream_strerror(stream, err));
}

/* ---- connecting, closing ---- */

static void free_link(struct kw_meta_link *link) {
    kw_str_deinit(&link->partial);
    kw_free(link->host);
    kw_free(link);
}

static void on_stream_closed(struct kw_stream *stream) {
    free_link(KW_CONTAINER_OF(stream, struct kw_meta_link, stream));
}

static const struct kw_stream_ops stream_user = {
    .alloc = read_buffer, .on_read = on_read, .on_end = on_stream_end, .on_closed = on_stream_closed};

static void on_dialed(void *ctx, int fd, int err) {
    struct kw_meta_link *link = ctx;
    link->dial = NULL;
    if (fd >= 0) {
        kw_stream_init(&link->stream, link->loop, &stream_user);
        link->has_stream = true;
        err = kw_stream_open_to(&link->stream, fd, KW_TLS_META, link->host);
    }
    if (err != 0) {
        fail_link(link, KW_EUNREACHABLE, link->memory.unresolved ? "cannot resolve the hostname" : uv_strerror(err));
        return;
    }
    link->open = true;
    send_greeting(link);
    link->hooks->on_open(link->ctx);
}

struct kw_meta_link *kw_meta_link_open(uv_loop_t *loop, const struct kw_meta_node *node, const char *secret,
                                       unsigned attempt, const struct kw_meta_link_hooks *hooks, void *ctx) {
    struct kw_meta_link *link = kw_calloc(1, sizeof(*link));
    struct kw_dial_options options = {
        .host = node->host, .port = node->port, .keepalive_s = KEEPALIVE_S, .history = &link->memory};
    link->loop = loop;
    link->host = kw_strdup(node->host);
    link->secret = secret;
    link->hooks = hooks;
    link->ctx = ctx;
    link->memory.next_index = attempt;
    link->dial = kw_dial_start(loop, &options, on_dialed, link);
    return link;
}

void kw_meta_link_close(struct kw_meta_link *link) {
    KW_ASSERT(!link->closing);
    link->closing = true;
    link->open = false;
    if (link->dial) kw_dial_cancel(link->dial);
    if (link->has_stream) {
        kw_stream_close(&link->stream);
    } else {
        free_link(link);
    }
}

/* ---- sending ---- */

int kw_meta_link_send(struct kw_meta_link *link, const void *bytes, size_t len) {
    if (!link->open) return KW_EUNREACHABLE;
    if (kw_stream_unsent(&link->stream) + len > KW_META_CLIENT_UNSENT_MAX) return KW_ELIMIT;
    return kw_stream_write(&link->stream, bytes, len) == 0 ? 0 : KW_EUNREACHABLE;
}

void kw_meta_link_local_host(const struct kw_meta_link *link, char *out, size_t size) {
    struct sockaddr_storage address = {0};
    out[0] = '\0';
    if (link->open) address = kw_stream_local(&link->stream);
    if (address.ss_family) uv_ip_name((const struct sockaddr *)&address, out, size);
}
