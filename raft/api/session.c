/*
 * A session: one connection from accept to close, and the parsing of its requests. A request that lies whole in the
 * read buffer is run there; a partial one is copied and completed later. Reading stops while the client has too many
 * pending requests or unread bytes, and while its next request must wait for earlier ones. Freed in the close callback.
 */
#include <limits.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/trouble.h"
#include "raft/api/api_internal.h"

enum { KEEPALIVE_S = 60, UNKNOWN_BULK_MAX = 16384, UNKNOWN_ARGS_MAX = 10, CARRY_FIRST = 16 * 1024 };

static const size_t carry_max = 1024ULL * 1024 * 1024;

static struct kw_request_limits limits_of(const struct kw_api_session *session) {
    return (struct kw_request_limits){
        .max_bulk_len = KW_API_BULK_MAX,
        .max_multibulk = session->authenticated ? INT_MAX : UNKNOWN_ARGS_MAX,
        .max_bulk_unauth = session->authenticated ? KW_API_BULK_MAX : UNKNOWN_BULK_MAX,
        .big_min = SIZE_MAX,
    };
}

/* ---- bytes in */

static bool too_much(const struct kw_api_session *session) {
    return session->slowed_until_ms != 0 || (!session->tagged && session->pending_count >= KW_API_INFLIGHT_MAX) ||
           kw_api_unread_bytes(session) >= KW_API_OUT_HIGH;
}

static void protocol_error(struct kw_api_session *session, const char *text) {
    struct kw_str reply = {0};
    kw_log(KW_LOG_VERBOSE, "protocol error from client id=%llu: %s", (unsigned long long)session->id, text);
    kw_str_resp_error(&reply, "ERR Protocol error: %s", text);
    session->ending = true;
    kw_api_reply(session, &reply);
    kw_str_deinit(&reply);
}

/* A web page can make a browser send requests here: they are recognised by their first word. */
static bool is_http(const struct kw_arg *word) {
    return kw_arg_is(word, "post") || kw_arg_is(word, "host:");
}

/* Runs the request that the parser has found. False: it must wait. */
static bool run_frame(struct kw_api_session *session, const char *base) {
    struct kw_api *api = session->api;
    const struct kw_request_parse *parse = &session->parse;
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
                       "%s closed: it speaks HTTP. A browser or a health check has the wrong port",
                       kw_api_who(session));
        session->ending = true;
        kw_api_mark(session);
        return true;
    }
    return kw_api_run(session, api->argv, parse->argc);
}

/* Parses and runs one request. False when there is nothing more to do for now. */
static bool take_one(struct kw_api_session *session, const char *base, size_t len, size_t *used) {
    struct kw_request_limits limits = limits_of(session);
    struct kw_request_parse *parse = &session->parse;
    switch (kw_request_parse(parse, &limits, base, len)) {
    case KW_REQUEST_COMPLETE:
        session->held = !run_frame(session, base);
        *used = session->held ? 0 : parse->frame_len;
        break;
    case KW_REQUEST_EMPTY: *used = parse->frame_len; break;
    case KW_REQUEST_ERROR:
        protocol_error(session, parse->error);
        *used = len;
        return false;
    case KW_REQUEST_NOMEM:
        kw_log(KW_LOG_WARNING, "%s closed: out of memory for its request. Give the machine more", kw_api_who(session));
        kw_api_close_session(session);
        return false;
    case KW_REQUEST_BIG: /* big_min is beyond any size */
    case KW_REQUEST_MORE: return false;
    }
    kw_request_parse_reset(parse);
    return !session->held;
}

/* Returns how many bytes were consumed. */
static size_t take(struct kw_api_session *session, const char *base, size_t len) {
    size_t at = 0;
    while (at < len && !session->closing && !session->ending) {
        if (too_much(session)) break;
        size_t used = 0;
        bool more = take_one(session, base + at, len - at, &used);
        at += used;
        if (!more) break;
    }
    return session->ending ? len : at;
}

static bool carry_reserve(struct kw_api_session *session, size_t room) {
    size_t want = session->carry_len + room;
    if (want <= session->carry_cap) return true;
    if (want > carry_max) return false;
    size_t cap = session->carry_cap ? session->carry_cap * 2 : CARRY_FIRST;
    while (cap < want) cap *= 2;
    char *grown = kw_realloc_try(session->carry, cap);
    if (!grown) return false;
    session->carry = grown;
    session->carry_cap = cap;
    return true;
}

static void carry_drop(struct kw_api_session *session) {
    kw_free(session->carry);
    session->carry = NULL;
    session->carry_len = session->carry_cap = 0;
}

static void no_room(struct kw_api_session *session) {
    kw_log(KW_LOG_WARNING, "%s closed: its request is too large. Split it", kw_api_who(session));
    kw_api_close_session(session);
}

static void take_carried(struct kw_api_session *session) {
    size_t used = take(session, session->carry, session->carry_len);
    session->carry_len -= used;
    if (session->carry_len == 0) {
        carry_drop(session);
    } else if (used) {
        memmove(session->carry, session->carry + used, session->carry_len);
    }
}

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *buf) {
    (void)suggested;
    struct kw_api_session *session = (struct kw_api_session *)handle;
    if (session->carry_len == 0) {
        *buf = uv_buf_init(session->api->read_buffer, KW_API_READ_SIZE);
    } else if (carry_reserve(session, CARRY_FIRST)) {
        *buf = uv_buf_init(session->carry + session->carry_len, (unsigned)(session->carry_cap - session->carry_len));
    } else {
        *buf = uv_buf_init(NULL, 0); /* on_read gets UV_ENOBUFS */
    }
}

static void read_start(struct kw_api_session *session);

static void read_pause(struct kw_api_session *session) {
    session->paused = true;
    uv_read_stop((uv_stream_t *)&session->tcp);
}

static void on_read(uv_stream_t *stream, ssize_t got, const uv_buf_t *buf) {
    struct kw_api_session *session = (struct kw_api_session *)stream;
    if (session->closing || got == 0) return;
    if (got < 0) {
        if (got == UV_ENOBUFS) {
            no_room(session);
        } else {
            kw_api_close_session(session);
        }
        return;
    }
    session->api->bytes_in += (uint64_t)got;
    session->last_ms = uv_now(session->api->loop);
    if (session->ending) return;
    if (buf->base != session->api->read_buffer) {
        session->carry_len += (size_t)got;
        take_carried(session);
    } else {
        size_t used = take(session, buf->base, (size_t)got);
        size_t left = (size_t)got - used;
        if (left && !session->closing) {
            if (!carry_reserve(session, left)) {
                no_room(session);
                return;
            }
            memcpy(session->carry, buf->base + used, left);
            session->carry_len = left;
        }
    }
    if (!session->closing && (session->held || too_much(session))) read_pause(session);
}

static void read_start(struct kw_api_session *session) {
    session->paused = false;
    uv_read_start((uv_stream_t *)&session->tcp, on_alloc, on_read);
}

void kw_api_read_stop(struct kw_api_session *session) {
    uv_read_stop((uv_stream_t *)&session->tcp);
}

void kw_api_resume(struct kw_api_session *session) {
    if (!session->paused || session->ending || session->api->hushed || too_much(session)) return;
    if (session->held && session->head) return;
    session->held = false;
    if (session->carry_len) take_carried(session);
    if (!session->closing && !session->ending && !session->held && !too_much(session)) read_start(session);
}

void kw_api_unslow(struct kw_api *api) {
    struct kw_api_session *next;
    for (struct kw_api_session *session = api->sessions; session; session = next) {
        next = session->next;
        if (session->slowed_until_ms == 0 || uv_now(api->loop) < session->slowed_until_ms) continue;
        session->slowed_until_ms = 0;
        kw_api_resume(session);
    }
}

/* ---- life */

static void on_closed(uv_handle_t *handle) {
    struct kw_api_session *session = (struct kw_api_session *)handle;
    kw_outq_clear(&session->out, session->api->pool);
    kw_request_parse_deinit(&session->parse);
    carry_drop(session);
    kw_free(session->name);
    kw_free(session->lib_name);
    kw_free(session->lib_version);
    kw_api_session_gone(session);
}

void kw_api_close_session(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    if (session->closing) return;
    session->closing = true;
    if (session->prev) {
        session->prev->next = session->next;
    } else {
        api->sessions = session->next;
    }
    if (session->next) session->next->prev = session->prev;
    api->session_count--;
    kw_api_watch_stop(session);
    kw_api_pending_forget(session);
    uv_close((uv_handle_t *)&session->tcp, on_closed);
}

static void on_refused(uv_handle_t *handle) {
    struct kw_api *api = handle->data;
    api->open_handles--;
    kw_free(handle);
}

static void refuse(struct kw_api *api, uv_stream_t *listener) {
    static const char text[] = "-ERR max number of clients reached\r\n";
    uv_tcp_t *tcp = kw_calloc(1, sizeof(*tcp));
    uv_buf_t buf = uv_buf_init((char *)text, sizeof(text) - 1);
    uv_tcp_init(api->loop, tcp);
    tcp->data = api;
    api->open_handles++;
    api->rejected++;
    if (uv_accept(listener, (uv_stream_t *)tcp) == 0) uv_try_write((uv_stream_t *)tcp, &buf, 1);
    uv_close((uv_handle_t *)tcp, on_refused);
}

void kw_api_accept(struct kw_api *api, uv_stream_t *listener) {
    if ((long long)api->session_count >= api->options.settings->maxclients) {
        kw_trouble("clients", 1,
                   "refused, because as many are connected as maxclients allows (%lld). See who they are with CLIENT "
                   "LIST, or raise maxclients",
                   api->options.settings->maxclients);
        refuse(api, listener);
        return;
    }
    struct kw_api_session *session = kw_calloc(1, sizeof(*session));
    session->api = api;
    session->id = api->next_id++;
    session->resp = 2;
    session->authenticated = !kw_api_needs_secret(api);
    session->since_ms = session->last_ms = uv_now(api->loop);
    kw_request_parse_init(&session->parse);
    uv_tcp_init(api->loop, &session->tcp);
    api->open_handles++;
    api->connections++;
    session->next = api->sessions;
    if (session->next) session->next->prev = session;
    api->sessions = session;
    api->session_count++;
    if (uv_accept(listener, (uv_stream_t *)&session->tcp)) {
        kw_api_close_session(session);
        return;
    }
    uv_tcp_nodelay(&session->tcp, 1);
    uv_tcp_keepalive(&session->tcp, 1, KEEPALIVE_S);
    read_start(session);
}
