/*
 * Writes all of a connection's ready replies with one write per loop iteration. Unwritten bytes stay queued. Above
 * KW_API_OUT_HIGH unread bytes, reading from the client pauses; above KW_API_OUTPUT_MAX, it is closed. A backup may
 * exceed that limit, so it is streamed.
 */

#include "base/log.h"
#include "raft/api/api_internal.h"

enum { CHUNK_SIZE = 16 * 1024, SHORT_SIZE = 4 * 1024, PIECE_SIZE = 64 * 1024 };

size_t kw_api_unsent_bytes(const struct kw_api_session *session) {
    return session->out.bytes + kw_stream_unsent(&session->stream);
}

size_t kw_api_unread_bytes(const struct kw_api_session *session) {
    return kw_api_unsent_bytes(session) + session->held_bytes;
}

static void on_awake(uv_idle_t *awake) {
    uv_idle_stop(awake);
}

void kw_api_mark_dirty(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    if (session->dirty || session->closing) return;
    session->dirty = true;
    session->dirty_next = api->dirty;
    api->dirty = session;
    /* A session that becomes dirty after this iteration's flush must not wait for the next event. */
    if (!uv_is_active((uv_handle_t *)&api->awake) && !uv_is_closing((uv_handle_t *)&api->awake)) {
        uv_idle_start(&api->awake, on_awake);
    }
}

static bool after_append(struct kw_api_session *session, bool ok) {
    if (ok && kw_api_unread_bytes(session) <= KW_API_OUTPUT_MAX) {
        kw_api_mark_dirty(session);
        return true;
    }
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING, "Closed %s: %s", kw_api_session_describe(session),
                   ok ? "it is not reading its replies. Use `CLIENT LIST` to find slow clients."
                      : "out of memory for its replies. Free or add memory on this host.");
    session->api->slow_closed += ok;
    kw_api_close_session(session);
    return false;
}

bool kw_api_send(struct kw_api_session *session, const void *bytes, size_t len) {
    if (session->closing) return false;
    if (len == 0) return true;
    size_t cap = session->out.bytes + len > SHORT_SIZE ? CHUNK_SIZE : SHORT_SIZE;
    return after_append(session, kw_outq_copy_try(&session->out, session->api->pool, bytes, len, cap) != NULL);
}

bool kw_api_send_chunk(struct kw_api_session *session, struct kw_chunk *chunk) {
    if (session->closing) return false;
    return after_append(session, kw_outq_add_try(&session->out, session->api->pool, chunk, 0, chunk->len) == 0);
}

bool kw_api_stream_image(struct kw_api_session *session) {
    struct kw_api_pending *pending = session->head;
    size_t count;
    const struct kw_pattern_part *pieces = kw_meta_image_pieces(pending->image, &count);
    if (!pending->streaming) {
        struct kw_str head = {0};
        kw_str_printf(&head, "$%zu\r\n", kw_meta_image_bytes(pending->image));
        pending->streaming = true;
        bool ok = kw_api_send(session, head.data, head.len);
        kw_str_deinit(&head);
        if (!ok) return false;
    }
    while (pending->piece < count) {
        if (kw_api_unsent_bytes(session) >= KW_API_OUT_HIGH) return false;
        const struct kw_pattern_part *piece = &pieces[pending->piece];
        size_t left = piece->len - pending->piece_off;
        size_t take = left < PIECE_SIZE ? left : PIECE_SIZE;
        if (!kw_api_send(session, (const char *)piece->base + pending->piece_off, take)) return false;
        pending->piece_off += take;
        if (pending->piece_off < piece->len) continue;
        pending->piece++;
        pending->piece_off = 0;
    }
    kw_meta_image_free(pending->image);
    pending->image = NULL;
    return kw_api_send(session, "\r\n", 2);
}

static void write_out(struct kw_api_session *session) {
    size_t before = session->out.bytes;
    int err = kw_stream_flush(&session->stream, &session->out, session->api->pool);
    session->api->bytes_out += before - session->out.bytes;
    if (err) kw_api_close_session(session);
}

static void flush_session(struct kw_api_session *session) {
    write_out(session);
    if (session->closing) return;
    if (kw_api_unsent_bytes(session) < KW_API_OUT_HIGH) {
        if (session->head && session->head->done) kw_api_pending_advance(session);
        if (session->closing) return;
        kw_api_resume(session);
    }
    if (session->close_after_reply && !session->closing && kw_api_unsent_bytes(session) == 0 && !session->head) {
        kw_api_close_session(session);
    }
}

void kw_api_flush(struct kw_api *api) {
    struct kw_api_session *session = api->dirty;
    api->dirty = NULL;
    while (session) {
        struct kw_api_session *next = session->dirty_next;
        session->dirty = false;
        if (!session->closing) flush_session(session);
        session = next;
    }
}
