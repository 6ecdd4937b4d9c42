/*
 * Happy path: dial, read. A value that
 * was read whole is passed on in place; one in pieces is collected, up to
 * KW_META_CLIENT_REPLY_MAX; a longer one is skipped. What can fail: resolving,
 * connecting, the end of the stream, bytes that are not RESP; on_end reports it
 * once. The link's memory is freed when its stream has closed, or at once where
 * there is none yet.
 */
#include "raft/client/meta_link.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "base/resp/reply.h"
#include "base/str.h"
#include "raft/client/meta_client.h"

enum { READ_SIZE = 64 * 1024, KEEP_MAX = 256 * 1024, KEEPALIVE_S = 15 };

struct kw_meta_link {
    uv_loop_t *loop;
    struct kw_meta_link_hooks hooks;
    char *host;           /* own */
    struct kw_dial *dial; /* while it connects */
    struct kw_dial_memory memory;
    struct kw_stream stream;
    bool streams; /* there is a stream, to be closed */
    bool open;
    bool ended;   /* on_end was called */
    bool closing; /* hooks are silent */
    struct kw_reply_scan scan;
    struct kw_str partial; /* own; the beginning of a value */
    bool dropping;         /* the value being read is too large */
    char buffer[READ_SIZE];
};

static void end(struct kw_meta_link *link, int err, const char *why) {
    if (link->closing || link->ended) return;
    link->ended = true;
    link->open = false;
    link->hooks.on_end(link->hooks.ctx, err, why);
}

/* ---- reading ---- */

/* A whole value, or its last piece. */
static void hand_over(struct kw_meta_link *link, const char *piece, size_t len) {
    char type = link->scan.first;
    if (link->dropping || link->partial.len + len > KW_META_CLIENT_REPLY_MAX) {
        link->dropping = false;
        link->hooks.on_value(link->hooks.ctx, type, NULL, 0);
    } else if (link->partial.len == 0) {
        link->hooks.on_value(link->hooks.ctx, type, piece, len);
    } else {
        kw_str_append(&link->partial, piece, len);
        link->hooks.on_value(link->hooks.ctx, type, link->partial.data, link->partial.len);
    }
    kw_str_clear(&link->partial);
    if (link->partial.cap > KEEP_MAX) kw_str_deinit(&link->partial);
}

static void keep_piece(struct kw_meta_link *link, const char *piece, size_t len) {
    if (!link->dropping && link->partial.len + len > KW_META_CLIENT_REPLY_MAX) {
        link->dropping = true;
        kw_str_deinit(&link->partial);
    }
    if (!link->dropping) kw_str_append(&link->partial, piece, len);
}

static void take_bytes(struct kw_meta_link *link, const char *at, size_t len) {
    while (len > 0 && !link->closing && !link->ended) {
        size_t used = 0;
        switch (kw_reply_scan(&link->scan, at, len, &used)) {
        case KW_REPLY_MORE: keep_piece(link, at, len); return;
        case KW_REPLY_DONE: hand_over(link, at, used); break;
        case KW_REPLY_ERROR: end(link, KW_EPROTOCOL, "received data that is not valid RESP"); return;
        }
        at += used;
        len -= used;
    }
}

static char *room(struct kw_stream *stream, size_t *size) {
    struct kw_meta_link *link = KW_CONTAINER_OF(stream, struct kw_meta_link, stream);
    *size = sizeof(link->buffer);
    return link->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_meta_link *link = KW_CONTAINER_OF(stream, struct kw_meta_link, stream);
    take_bytes(link, link->buffer, len);
}

static void on_stream_end(struct kw_stream *stream, int err) {
    struct kw_meta_link *link = KW_CONTAINER_OF(stream, struct kw_meta_link, stream);
    end(link, KW_ELINKLOST, err == UV_EOF ? "connection closed by the node" : kw_stream_strerror(stream, err));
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

static const struct kw_stream_user stream_user = {
    .room = room, .on_read = on_read, .on_end = on_stream_end, .on_closed = on_stream_closed};

static void on_dialled(void *ctx, int fd, int err) {
    struct kw_meta_link *link = ctx;
    link->dial = NULL;
    if (fd >= 0) {
        kw_stream_init(&link->stream, link->loop, &stream_user);
        link->streams = true;
        err = kw_stream_open_to(&link->stream, fd, KW_TLS_META, link->host);
    }
    if (err != 0) {
        end(link, KW_EUNREACHABLE, link->memory.unresolved ? "cannot resolve the hostname" : uv_strerror(err));
        return;
    }
    link->open = true;
    link->hooks.on_open(link->hooks.ctx);
}

struct kw_meta_link *kw_meta_link_open(uv_loop_t *loop, const char *host, unsigned port, unsigned attempt,
                                       const struct kw_meta_link_hooks *hooks) {
    struct kw_meta_link *link = kw_calloc(1, sizeof(*link));
    struct kw_dial_options options = {.host = host, .port = port, .keepalive_s = KEEPALIVE_S, .memory = &link->memory};
    link->loop = loop;
    link->host = kw_strdup(host);
    link->hooks = *hooks;
    link->memory.turn = attempt;
    link->dial = kw_dial_start(loop, &options, on_dialled, link);
    return link;
}

void kw_meta_link_close(struct kw_meta_link *link) {
    KW_ASSERT(!link->closing);
    link->closing = true;
    link->open = false;
    if (link->dial) kw_dial_cancel(link->dial);
    if (link->streams) {
        kw_stream_close(&link->stream);
    } else {
        free_link(link);
    }
}

/* ---- the rest ---- */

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
