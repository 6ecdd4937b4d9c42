/*
 * A session: one connection from accept to close, and the parsing of its requests. A request that lies whole in the
 * read buffer is run there; a partial one is copied and completed later. Reading stops while the client has too many
 * pending requests or unread bytes, and while its next request must wait for earlier ones. Freed in the close callback.
 */
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/warning.h"
#include "raft/api/api_internal.h"

enum { KEEPALIVE_S = 60, UNKNOWN_BULK_MAX = 16384, UNKNOWN_ARGS_MAX = 10, CARRY_FIRST = 16 * 1024 };
enum { ADDR_MAX = 80, DENIED_MS = 1000 };
enum { UNAUTHENTICATED_OUT_HIGH = 64 * 1024 }; /* KW_API_OUT_HIGH for a client that has not authenticated */

static const size_t carry_max = 1024ULL * 1024 * 1024;

static struct kw_request_limits limits_of(const struct kw_api_session *session) {
    return (struct kw_request_limits){
        .max_bulk_len = KW_API_BULK_MAX,
        .max_multibulk = session->authenticated ? INT_MAX : UNKNOWN_ARGS_MAX,
        .max_bulk_unauth = session->authenticated ? KW_API_BULK_MAX : UNKNOWN_BULK_MAX,
        .big_min = SIZE_MAX,
    };
}

static void print_peer(const struct kw_api_session *session, char out[ADDR_MAX]) {
    struct sockaddr_storage peer = kw_stream_peer(&session->stream);
    kw_address_print((const struct sockaddr *)&peer, out, ADDR_MAX);
}

const char *kw_api_who(const struct kw_api_session *session) {
    static char who[ADDR_MAX + 48];
    char text[ADDR_MAX];
    print_peer(session, text);
    snprintf(who, sizeof(who), "client id=%llu addr=%s", (unsigned long long)session->id, text);
    return who;
}

void kw_api_denied(struct kw_api_session *session) {
    char text[ADDR_MAX], subject[ADDR_MAX + 16];
    print_peer(session, text);
    char *port = strrchr(text, ':');
    if (port) *port = '\0';
    snprintf(subject, sizeof(subject), "client %s", text);
    kw_trouble(subject, 1,
               "Authentication failed because the secret is wrong. Further attempts are delayed. If this is your proxy "
               "or keyway-cli, set 'meta-secret' or KEYWAY_SECRET to this node's 'secret'. Otherwise, block the client "
               "with 'bind' or a firewall.");
    session->slowed_until_ms = uv_now(session->api->loop) + DENIED_MS;
}

/* ---- bytes in */

static bool too_much(const struct kw_api_session *session) {
    return session->slowed_until_ms != 0 || (!session->tagged && session->pending_count >= KW_API_INFLIGHT_MAX) ||
           kw_api_unread_bytes(session) >= (session->authenticated ? KW_API_OUT_HIGH : UNAUTHENTICATED_OUT_HIGH);
}

static void protocol_error(struct kw_api_session *session, const char *text) {
    struct kw_str reply = {0};
    kw_log(KW_LOG_VERBOSE, "Protocol error from client id=%llu: %s.", (unsigned long long)session->id, text);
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
                       "Closed %s: it sent an HTTP request. Point browsers and health checks at 'metrics-port'.",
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
        kw_log(KW_LOG_WARNING, "Closed %s: out of memory for its request. Free or add memory on this host.",
               kw_api_who(session));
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
    kw_log(KW_LOG_WARNING, "Closed %s: its request is too large. Split it into smaller requests.", kw_api_who(session));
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

static struct kw_api_session *session_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct kw_api_session, stream);
}

/* Behind a partial request there is always room: on_read sees to it. */
static char *room(struct kw_stream *stream, size_t *size) {
    struct kw_api_session *session = session_of(stream);
    *size = session->carry_len ? session->carry_cap - session->carry_len : KW_API_READ_SIZE;
    return session->carry_len ? session->carry + session->carry_len : session->api->read_buffer;
}

/* Runs what has come and keeps the rest. False: there is no room for that, and for what is to follow. */
static bool take_read(struct kw_api_session *session, size_t len) {
    if (session->carry_len) {
        session->carry_len += len;
        take_carried(session);
        return session->carry_len == 0 || carry_reserve(session, CARRY_FIRST);
    }
    size_t used = take(session, session->api->read_buffer, len);
    if (used == len) return true;
    if (!carry_reserve(session, len - used + 1)) return false;
    memcpy(session->carry, session->api->read_buffer + used, len - used);
    session->carry_len = len - used;
    return true;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_api_session *session = session_of(stream);
    session->api->bytes_in += len;
    session->last_ms = uv_now(session->api->loop);
    if (session->ending) return;
    bool fits = take_read(session, len);
    if (session->closing) return;
    if (!fits) {
        no_room(session);
    } else if (session->held || too_much(session)) {
        session->paused = true;
        kw_stream_read(&session->stream, false);
    }
}

static void read_start(struct kw_api_session *session) {
    session->paused = false;
    kw_stream_read(&session->stream, true);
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
    for (struct kw_api_session *session = TAILQ_FIRST(&api->sessions); session; session = next) {
        next = TAILQ_NEXT(session, link);
        if (session->slowed_until_ms == 0 || uv_now(api->loop) < session->slowed_until_ms) continue;
        session->slowed_until_ms = 0;
        kw_api_resume(session);
    }
}

/* ---- life */

static void on_end(struct kw_stream *stream, int err KW_UNUSED) {
    kw_api_close_session(session_of(stream));
}

static void on_flushed(struct kw_stream *stream, int status) {
    if (status < 0) {
        kw_api_close_session(session_of(stream));
    } else {
        kw_api_mark(session_of(stream));
    }
}

static void on_closed(struct kw_stream *stream) {
    struct kw_api_session *session = session_of(stream);
    struct kw_api *api = session->api;
    struct kw_api_session **at = &api->dirty;
    while (session->dirty && *at && *at != session) at = &(*at)->dirty_next;
    if (*at == session) *at = session->dirty_next;
    kw_outq_clear(&session->out, api->pool);
    kw_request_parse_deinit(&session->parse);
    carry_drop(session);
    kw_free(session->name);
    kw_free(session->lib_name);
    kw_free(session->lib_version);
    kw_free(session);
    kw_api_unref(api);
}

static const struct kw_stream_user stream_user = {
    .room = room, .on_read = on_read, .on_end = on_end, .on_flushed = on_flushed, .on_closed = on_closed};

void kw_api_close_session(struct kw_api_session *session) {
    struct kw_api *api = session->api;
    if (session->closing) return;
    session->closing = true;
    TAILQ_REMOVE(&api->sessions, session, link);
    api->session_count--;
    kw_api_watch_stop(session);
    kw_api_pending_forget(session);
    kw_stream_close(&session->stream);
}

static void on_refused(uv_handle_t *handle) {
    kw_api_unref(handle->data);
    kw_free(handle);
}

static void refuse(struct kw_api *api, uv_stream_t *listener, bool tls) {
    static const char text[] = "-ERR max number of clients reached\r\n";
    uv_tcp_t *tcp = kw_calloc(1, sizeof(*tcp));
    uv_buf_t buf = uv_buf_init((char *)text, sizeof(text) - 1);
    uv_tcp_init(api->loop, tcp);
    tcp->data = api;
    api->references++;
    api->rejected++;
    if (uv_accept(listener, (uv_stream_t *)tcp) == 0 && !tls) uv_try_write((uv_stream_t *)tcp, &buf, 1);
    uv_close((uv_handle_t *)tcp, on_refused);
}

void kw_api_accept(struct kw_api *api, uv_stream_t *listener, bool tls) {
    if ((long long)api->session_count >= api->options.settings->maxclients) {
        kw_trouble("clients", 1,
                   "Rejected a connection because 'maxclients' (%lld) was reached. Check the connections with `CLIENT "
                   "LIST`, or raise 'maxclients'.",
                   api->options.settings->maxclients);
        refuse(api, listener, tls);
        return;
    }
    struct kw_api_session *session = kw_calloc(1, sizeof(*session));
    session->api = api;
    session->id = api->next_id++;
    session->resp = 2;
    session->authenticated = !kw_api_needs_secret(api);
    session->since_ms = session->last_ms = uv_now(api->loop);
    kw_request_parse_init(&session->parse);
    kw_stream_init(&session->stream, api->loop, &stream_user);
    api->references++;
    api->connections++;
    TAILQ_INSERT_HEAD(&api->sessions, session, link);
    api->session_count++;
    if (uv_accept(listener, (uv_stream_t *)&session->stream.tcp) ||
        (tls && kw_stream_secure(&session->stream, KW_TLS_SERVER, NULL))) {
        kw_api_close_session(session);
        return;
    }
    uv_tcp_nodelay(&session->stream.tcp, 1);
    uv_tcp_keepalive(&session->stream.tcp, 1, KEEPALIVE_S);
    read_start(session);
}
