/*
 * Owns a client connection from accept to close: parses its requests, and writes its replies. Complete requests run
 * from the shared read buffer, and partial ones are copied. Reading pauses while the client has too many pending
 * requests or unread bytes, or while its next request must wait for earlier ones. The session is freed in the close
 * callback.
 */
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/warning.h"
#include "meta/api/api_internal.h"
#include "meta/state/snapshot.h"

enum {
    KEEPALIVE_S = 60,
    UNAUTHENTICATED_BULK_MAX = 16384,
    UNAUTHENTICATED_ARGS_MAX = 10,
    QUERY_BUF_INITIAL = 16 * 1024
};
enum { ADDR_MAX = 80, AUTH_DELAY_MS = 1000 };
enum { UNAUTHENTICATED_OUT_HIGH = 64 * 1024 }; /* KW_API_OUT_HIGH for a client that has not authenticated */

static const size_t query_buf_max = 1024ULL * 1024 * 1024;

static struct kw_request_limits limits_of(const struct kw_api_session *session) {
    return (struct kw_request_limits){
        .max_bulk_len = KW_API_BULK_MAX,
        .max_multibulk = session->authenticated ? INT_MAX : UNAUTHENTICATED_ARGS_MAX,
        .max_bulk_unauth = session->authenticated ? KW_API_BULK_MAX : UNAUTHENTICATED_BULK_MAX,
        .big_min = SIZE_MAX,
    };
}

static void print_peer(const struct kw_api_session *session, char out[ADDR_MAX]) {
    struct sockaddr_storage peer = kw_stream_peer(&session->stream);
    kw_address_print((const struct sockaddr *)&peer, out, ADDR_MAX);
}

const char *kw_api_session_describe(const struct kw_api_session *session) {
    static char description[ADDR_MAX + 48];
    char text[ADDR_MAX];
    print_peer(session, text);
    snprintf(description, sizeof(description), "client id=%llu addr=%s", (unsigned long long)session->id, text);
    return description;
}

void kw_api_session_auth_failed(struct kw_api_session *session) {
    char text[ADDR_MAX], subject[ADDR_MAX + 16];
    print_peer(session, text);
    char *port = strrchr(text, ':');
    if (port) *port = '\0';
    snprintf(subject, sizeof(subject), "client %s", text);
    kw_warning(subject, 1,
               "Authentication failed because the secret is wrong. Further attempts are delayed. If this is your proxy "
               "or keyway-cli, give it the same 'meta-secret' as this node. Otherwise, block the client "
               "with 'bind' or a firewall.");
    session->throttled_until_ms = kw_clock_loop_ms(session->api->loop) + AUTH_DELAY_MS;
}

/* ---- input */

static bool must_pause(const struct kw_api_session *session) {
    return session->throttled_until_ms != 0 || (!session->tagged && session->pending_count >= KW_API_INFLIGHT_MAX) ||
           kw_api_session_unread_bytes(session) >=
               (session->authenticated ? KW_API_OUT_HIGH : UNAUTHENTICATED_OUT_HIGH);
}

static void protocol_error(struct kw_api_session *session, const char *text) {
    struct kw_str reply = {0};
    kw_log(KW_LOG_VERBOSE, "Protocol error from client id=%llu: %s.", (unsigned long long)session->id, text);
    kw_str_resp_error(&reply, "ERR Protocol error: %s", text);
    session->close_after_reply = true;
    kw_api_pending_send_or_queue(session, &reply);
    kw_str_deinit(&reply);
}

/* Detects cross-protocol scripting: a web page can make a browser send HTTP requests to this port. */
static bool is_http(const struct kw_arg *command) {
    return kw_arg_is(command, "post") || kw_arg_is(command, "host:");
}

/* Runs the parsed request. Returns false if it must wait. */
static bool run_frame(struct kw_api_session *session, const char *base) {
    struct kw_api *api = session->api;
    const struct kw_request_parser *parse = &session->parse;
    const char *from = parse->is_inline ? parse->unquoted : base;
    if (api->argv_cap < parse->argc) {
        api->argv_cap = parse->argc < 16 ? 16 : parse->argc;
        api->argv = kw_realloc(api->argv, api->argv_cap * sizeof(*api->argv));
    }
    for (uint32_t i = 0; i < parse->argc; i++) {
        api->argv[i] = (struct kw_arg){from + parse->args[i].off, parse->args[i].len};
    }
    if (parse->is_inline && is_http(&api->argv[0])) {
        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "Closed %s: it sent an HTTP request. Point browsers and health checks at 'metrics-port'.",
                       kw_api_session_describe(session));
        session->close_after_reply = true;
        kw_api_session_mark_dirty(session);
        return true;
    }
    return kw_api_dispatch_run(session, api->argv, parse->argc);
}

/* Parses and runs one request. Returns its length, or 0 if no further progress is possible for now. */
static size_t process_request(struct kw_api_session *session, const char *base, size_t len) {
    struct kw_request_limits limits = limits_of(session);
    struct kw_request_parser *parse = &session->parse;
    switch (kw_request_parser_feed(parse, &limits, base, len)) {
    case KW_REQUEST_COMPLETE: session->held = !run_frame(session, base); break;
    case KW_REQUEST_EMPTY: break;
    case KW_REQUEST_ERROR: protocol_error(session, parse->error); return 0;
    case KW_REQUEST_NOMEM:
        kw_log(KW_LOG_WARNING, "Closed %s: out of memory for its request. Free or add memory on this host.",
               kw_api_session_describe(session));
        kw_api_session_close(session);
        return 0;
    case KW_REQUEST_BIG: /* unreachable: big_min is SIZE_MAX */
    case KW_REQUEST_MORE: return 0;
    }
    size_t used = session->held ? 0 : parse->frame_len;
    kw_request_parser_reset(parse);
    return used;
}

/* Returns how many bytes were consumed. */
static size_t process_input(struct kw_api_session *session, const char *base, size_t len) {
    size_t at = 0;
    while (at < len && !session->closing && !session->close_after_reply && !must_pause(session)) {
        size_t used = process_request(session, base + at, len - at);
        if (used == 0) break;
        at += used;
    }
    return session->close_after_reply ? len : at;
}

static bool query_buf_reserve(struct kw_api_session *session, size_t extra) {
    size_t want = session->query_len + extra;
    if (want <= session->query_cap) return true;
    if (want > query_buf_max) return false;
    size_t cap = session->query_cap ? session->query_cap * 2 : QUERY_BUF_INITIAL;
    while (cap < want) cap *= 2;
    char *grown = kw_realloc_try(session->query_buf, cap);
    if (!grown) return false;
    session->query_buf = grown;
    session->query_cap = cap;
    return true;
}

static void query_buf_free(struct kw_api_session *session) {
    kw_free(session->query_buf);
    session->query_buf = NULL;
    session->query_len = session->query_cap = 0;
}

static void process_buffered(struct kw_api_session *session) {
    size_t used = process_input(session, session->query_buf, session->query_len);
    KW_ASSERT(used <= session->query_len);
    session->query_len -= used;
    if (session->query_len == 0) {
        query_buf_free(session);
    } else if (used) {
        memmove(session->query_buf, session->query_buf + used, session->query_len);
    }
}

static struct kw_api_session *session_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct kw_api_session, stream);
}

/* Returns the buffer to read into. on_read() always reserves capacity after a partial request. */
static char *read_buffer(struct kw_stream *stream, size_t *size) {
    struct kw_api_session *session = session_of(stream);
    *size = session->query_len ? session->query_cap - session->query_len : KW_API_READ_SIZE;
    return session->query_len ? session->query_buf + session->query_len : session->api->read_buffer;
}

/* Runs the complete requests and buffers the rest. Returns false if the buffer cannot grow. */
static bool process_read(struct kw_api_session *session, size_t len) {
    if (session->query_len) {
        session->query_len += len;
        process_buffered(session);
        return session->query_len == 0 || query_buf_reserve(session, QUERY_BUF_INITIAL);
    }
    size_t used = process_input(session, session->api->read_buffer, len);
    if (used == len) return true;
    if (!query_buf_reserve(session, len - used + 1)) return false;
    memcpy(session->query_buf, session->api->read_buffer + used, len - used);
    session->query_len = len - used;
    return true;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_api_session *session = session_of(stream);
    session->api->bytes_in += len;
    session->last_ms = kw_clock_loop_ms(session->api->loop);
    if (session->close_after_reply) return;
    bool fits = process_read(session, len);
    if (session->closing) return;
    if (!fits) {
        kw_log(KW_LOG_WARNING, "Closed %s: its request is too large. Split it into smaller requests.",
               kw_api_session_describe(session));
        kw_api_session_close(session);
    } else if (session->held || must_pause(session)) {
        session->paused = true;
        kw_stream_read(&session->stream, false);
    }
}

static void read_start(struct kw_api_session *session) {
    session->paused = false;
    kw_stream_read(&session->stream, true);
}

/* Resumes reading requests, unless backpressure still applies. */
static void resume_reading(struct kw_api_session *session) {
    if (!session->paused || session->close_after_reply || session->api->stopped || must_pause(session)) return;
    if (session->held && session->head) return;
    session->held = false;
    if (session->query_len) process_buffered(session);
    if (!session->closing && !session->close_after_reply && !session->held && !must_pause(session)) read_start(session);
}

void kw_api_session_unthrottle_all(struct kw_api *api) {
    struct kw_api_session *next;
    for (struct kw_api_session *session = TAILQ_FIRST(&api->sessions); session; session = next) {
        next = TAILQ_NEXT(session, link);
        if (session->throttled_until_ms == 0 || kw_clock_loop_ms(api->loop) < session->throttled_until_ms) continue;
        session->throttled_until_ms = 0;
        resume_reading(session);
    }
}

/*
 * ---- output
 * Writes all of a connection's ready replies with one write per loop iteration. Unwritten bytes stay queued. Above
 * KW_API_OUT_HIGH unread bytes, reading from the client pauses; above KW_API_OUTPUT_MAX, it is closed. A backup may
 * exceed that limit, so it is streamed.
 */

enum { CHUNK_SIZE = 16 * 1024, SHORT_SIZE = 4 * 1024, PIECE_SIZE = 64 * 1024 };

size_t kw_api_session_unsent_bytes(const struct kw_api_session *session) {
    return session->out.bytes + kw_stream_unsent(&session->stream);
}

size_t kw_api_session_unread_bytes(const struct kw_api_session *session) {
    return kw_api_session_unsent_bytes(session) + session->held_bytes;
}

static void on_awake(uv_idle_t *awake) {
    uv_idle_stop(awake);
}

void kw_api_session_mark_dirty(struct kw_api_session *session) {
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
    if (ok && kw_api_session_unread_bytes(session) <= KW_API_OUTPUT_MAX) {
        kw_api_session_mark_dirty(session);
        return true;
    }
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING, "Closed %s: %s", kw_api_session_describe(session),
                   ok ? "it is not reading its replies. Use `CLIENT LIST` to find slow clients."
                      : "out of memory for its replies. Free or add memory on this host.");
    session->api->slow_closed += ok;
    kw_api_session_close(session);
    return false;
}

bool kw_api_session_send(struct kw_api_session *session, const void *bytes, size_t len) {
    if (session->closing) return false;
    if (len == 0) return true;
    size_t cap = session->out.bytes + len > SHORT_SIZE ? CHUNK_SIZE : SHORT_SIZE;
    return after_append(session, kw_outq_copy_try(&session->out, session->api->pool, bytes, len, cap) != NULL);
}

bool kw_api_session_send_chunk(struct kw_api_session *session, struct kw_chunk *chunk) {
    if (session->closing) return false;
    return after_append(session, kw_outq_add_try(&session->out, session->api->pool, chunk, 0, chunk->len) == 0);
}

bool kw_api_session_stream_image(struct kw_api_session *session) {
    struct kw_api_pending *pending = session->head;
    KW_ASSERT(pending->image && pending->done);
    size_t count;
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(pending->image, &count);
    if (!pending->streaming) {
        char head[KW_RESP_HEADER_MAX];
        pending->streaming = true;
        if (!kw_api_session_send(session, head,
                                 kw_str_format_resp_header(head, '$', kw_meta_snapshot_bytes(pending->image))))
            return false;
    }
    while (pending->piece < count) {
        if (kw_api_session_unsent_bytes(session) >= KW_API_OUT_HIGH) return false;
        const struct kw_image_piece *piece = &pieces[pending->piece];
        size_t left = piece->len - pending->piece_off;
        size_t take = left < PIECE_SIZE ? left : PIECE_SIZE;
        if (!kw_api_session_send(session, (const char *)piece->base + pending->piece_off, take)) return false;
        pending->piece_off += take;
        if (pending->piece_off < piece->len) continue;
        pending->piece++;
        pending->piece_off = 0;
    }
    kw_meta_snapshot_free(pending->image);
    pending->image = NULL;
    return kw_api_session_send(session, "\r\n", 2);
}

static void flush_session(struct kw_api_session *session) {
    size_t before = session->out.bytes;
    int err = kw_stream_flush(&session->stream, &session->out, session->api->pool);
    session->api->bytes_out += before - session->out.bytes;
    if (err) kw_api_session_close(session);
    if (session->closing) return;
    if (kw_api_session_unsent_bytes(session) < KW_API_OUT_HIGH) {
        if (session->head && session->head->done) kw_api_pending_advance(session);
        if (session->closing) return;
        resume_reading(session);
    }
    if (session->close_after_reply && !session->closing && kw_api_session_unsent_bytes(session) == 0 &&
        !session->head) {
        kw_api_session_close(session);
    }
}

void kw_api_session_flush_all(struct kw_api *api) {
    struct kw_api_session *session = api->dirty;
    api->dirty = NULL;
    while (session) {
        struct kw_api_session *next = session->dirty_next;
        session->dirty = false;
        if (!session->closing) flush_session(session);
        session = next;
    }
}

/* ---- lifecycle */

static void on_end(struct kw_stream *stream, int err KW_UNUSED) {
    kw_api_session_close(session_of(stream));
}

static void on_flushed(struct kw_stream *stream, int status) {
    if (status < 0) {
        kw_api_session_close(session_of(stream));
    } else {
        kw_api_session_mark_dirty(session_of(stream));
    }
}

static void on_closed(struct kw_stream *stream) {
    struct kw_api_session *session = session_of(stream);
    KW_ASSERT(session->closing && !session->head);
    struct kw_api *api = session->api;
    struct kw_api_session **at = &api->dirty;
    while (session->dirty && *at && *at != session) at = &(*at)->dirty_next;
    if (*at == session) *at = session->dirty_next;
    kw_outq_clear(&session->out, api->pool);
    kw_request_parser_deinit(&session->parse);
    query_buf_free(session);
    kw_free(session->proxy_id);
    kw_free(session->name);
    kw_free(session->lib_name);
    kw_free(session->lib_version);
    kw_free(session);
    kw_api_unref(api);
}

static const struct kw_stream_ops stream_user = {
    .alloc = read_buffer, .on_read = on_read, .on_end = on_end, .on_flushed = on_flushed, .on_closed = on_closed};

void kw_api_session_close(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    if (session->closing) return;
    KW_ASSERT(api->session_count > 0);
    session->closing = true;
    TAILQ_REMOVE(&api->sessions, session, link);
    api->session_count--;
    kw_api_watch_stop(session);
    kw_api_pending_detach_all(session);
    kw_stream_close(&session->stream);
}

static void on_rejected_closed(uv_handle_t *handle) {
    kw_api_unref(handle->data);
    kw_free(handle);
}

static void reject_connection(struct kw_api *api, uv_stream_t *listener, bool tls) {
    static const char text[] = "-ERR max number of clients reached\r\n";
    uv_tcp_t *tcp = kw_calloc(1, sizeof(*tcp));
    uv_buf_t buf = uv_buf_init((char *)text, sizeof(text) - 1);
    uv_tcp_init(api->loop, tcp);
    tcp->data = api;
    api->references++;
    api->rejected++;
    if (uv_accept(listener, (uv_stream_t *)tcp) == 0 && !tls) uv_try_write((uv_stream_t *)tcp, &buf, 1);
    uv_close((uv_handle_t *)tcp, on_rejected_closed);
}

void kw_api_session_accept(struct kw_api *api, uv_stream_t *listener, bool tls) {
    if ((long long)api->session_count >= api->options.settings->maxclients) {
        kw_warning("clients", 1,
                   "Rejected a connection because 'maxclients' (%lld) was reached. Check the connections with `CLIENT "
                   "LIST`, or raise 'maxclients'.",
                   api->options.settings->maxclients);
        reject_connection(api, listener, tls);
        return;
    }
    struct kw_api_session *session = kw_calloc(1, sizeof(*session));
    session->api = api;
    session->id = api->next_id++;
    session->resp = 2;
    session->authenticated = !kw_api_needs_secret(api);
    session->since_ms = session->last_ms = kw_clock_loop_ms(api->loop);
    kw_request_parser_init(&session->parse);
    kw_stream_init(&session->stream, api->loop, &stream_user);
    api->references++;
    api->connections++;
    TAILQ_INSERT_HEAD(&api->sessions, session, link);
    api->session_count++;
    if (uv_accept(listener, (uv_stream_t *)&session->stream.tcp) ||
        (tls && kw_stream_tls_start(&session->stream, KW_TLS_SERVER, NULL))) {
        kw_api_session_close(session);
        return;
    }
    uv_tcp_nodelay(&session->stream.tcp, 1);
    uv_tcp_keepalive(&session->stream.tcp, 1, KEEPALIVE_S);
    read_start(session);
}
