/*
 * The HTTP server and its request parser. Each exchange reads a request head, waits for the response, writes it, and
 * then drains input until the client closes (lingering close). Closing with unread input would send a reset, which can
 * discard the response.
 *
 * Slow clients are disconnected at a deadline. At the connection limit, a new connection evicts the oldest idle one, so
 * that idle connections cannot lock out a health check.
 */
#include "base/http/http.h"

#include <arpa/inet.h>
#include <ctype.h>
#include <fcntl.h>
#include <openssl/evp.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/net/bind.h"
#include "base/net/proxy_protocol.h"
#include "base/net/stream.h"
#include "base/str.h"

/* ---- parsing ---- */

/* The head is small, so it is reparsed from the start whenever more bytes arrive. */

/* Like kw_arg_cut, but returns false if there is no `separator`. */
static bool split(struct kw_arg *rest, char separator, struct kw_arg *front) {
    size_t len = rest->len;
    *front = kw_arg_cut(rest, separator);
    return front->len < len;
}

static struct kw_arg trimmed(struct kw_arg text) {
    while (text.len && isblank((unsigned char)text.data[text.len - 1])) text.len--;
    while (text.len && isblank((unsigned char)text.data[0])) text = (struct kw_arg){text.data + 1, text.len - 1};
    return text;
}

static bool next_line(struct kw_arg *rest, struct kw_arg *line) {
    if (!split(rest, '\n', line)) return false;
    if (line->len && line->data[line->len - 1] == '\r') line->len--;
    return true;
}

static enum kw_http_status parse_request_line(struct kw_http_request *request, struct kw_arg line) {
    struct kw_arg method, target;
    if (!split(&line, ' ', &method) || !split(&line, ' ', &target)) return KW_HTTP_BAD_REQUEST;
    if (!kw_arg_is(&line, "http/1.1") && !kw_arg_is(&line, "http/1.0")) return KW_HTTP_BAD_REQUEST;
    request->head_only = kw_arg_is(&method, "head");
    request->path = kw_arg_cut(&target, '?');
    return request->head_only || kw_arg_is(&method, "get") ? KW_HTTP_OK : KW_HTTP_BAD_METHOD;
}

static enum kw_http_status parse_header(struct kw_http_request *request, struct kw_arg line) {
    struct kw_arg name;
    if (!split(&line, ':', &name) || name.len == 0 || trimmed(name).len != name.len) return KW_HTTP_BAD_REQUEST;
    if (kw_arg_is(&name, "host")) request->host = trimmed(line);
    if (kw_arg_is(&name, "accept")) request->accept = trimmed(line);
    if (kw_arg_is(&name, "authorization")) request->authorization = trimmed(line);
    return KW_HTTP_OK;
}

enum kw_http_status kw_http_parse(struct kw_http_request *request, const char *bytes, size_t len) {
    struct kw_arg rest = {bytes, len < KW_HTTP_HEAD_MAX ? len : KW_HTTP_HEAD_MAX}, line;
    *request = (struct kw_http_request){0};
    /* Fail early on other protocols, such as TLS, which may never send a newline. */
    if (len > 0 && (bytes[0] < 'A' || bytes[0] > 'Z')) return KW_HTTP_BAD_REQUEST;
    for (bool first = true; next_line(&rest, &line); first = false) {
        if (line.len == 0) return KW_HTTP_OK;
        enum kw_http_status status = first ? parse_request_line(request, line) : parse_header(request, line);
        if (status != KW_HTTP_OK) return status;
    }
    return len < KW_HTTP_HEAD_MAX ? KW_HTTP_INCOMPLETE : KW_HTTP_TOO_LARGE;
}

bool kw_http_login(const struct kw_http_request *request, struct kw_http_login *login) {
    struct kw_arg encoded = request->authorization, scheme;
    if (!split(&encoded, ' ', &scheme) || !kw_arg_is(&scheme, "basic")) return false;
    int len = EVP_DecodeBlock((unsigned char *)login->decoded, (const unsigned char *)encoded.data, (int)encoded.len);
    if (len < 3) return false;
    /* OpenSSL counts the padding as bytes. */
    len -= (encoded.data[encoded.len - 1] == '=') + (encoded.data[encoded.len - 2] == '=');
    login->password = (struct kw_arg){login->decoded, (size_t)len};
    return split(&login->password, ':', &login->user);
}

bool kw_http_host_is_dns_name(const struct kw_http_request *request) {
    struct kw_arg authority = request->host, host = kw_arg_cut(&authority, ':');
    char text[INET_ADDRSTRLEN];
    struct in_addr address;
    if (host.len == 0 || host.data[0] == '[' || kw_arg_is(&host, "localhost")) return false;
    if (host.len >= sizeof(text)) return true;
    snprintf(text, sizeof(text), "%.*s", (int)host.len, host.data);
    return inet_pton(AF_INET, text, &address) != 1;
}

/* ---- connections ---- */

enum { EXCHANGES_MAX = 32, BACKLOG = 128, DEADLINE_MS = 10 * 1000, SWEEP_MS = 1000 };

enum state { READING, WAITING, WRITING, LINGERING };

struct kw_http_exchange {
    struct kw_stream stream;
    struct kw_http_server *server;
    struct kw_http_exchange *next;
    enum state state;
    bool closed; /* the stream is closed; only a pending response keeps the exchange alive */
    uint64_t deadline_ms;
    union kw_address proxied_peer; /* from the PROXY protocol header; AF_UNSPEC: none */
    struct kw_http_request request;
    struct kw_outq out;
    size_t len;
    char head[KW_HTTP_HEAD_MAX];
};

struct kw_http_server {
    struct kw_http_options options;
    uv_tcp_t listeners[KW_BIND_MAX];
    unsigned listener_count;
    struct kw_proxy_protocol *proxy_protocol; /* owned; may be NULL */
    uv_timer_t sweep;                         /* runs while there are exchanges */
    struct kw_pool *pool;                     /* owned */
    struct kw_http_exchange *exchanges;       /* owned; newest first */
    unsigned refs;                            /* handles and exchanges */
};

static const struct status_row {
    enum kw_http_status status;
    const char *name, *headers;
} statuses[] = {
    {KW_HTTP_OK, "OK", ""},
    {KW_HTTP_BAD_REQUEST, "Bad Request", ""},
    {KW_HTTP_UNAUTHORIZED, "Unauthorized", "WWW-Authenticate: Basic realm=\"Keyway\", charset=\"UTF-8\"\r\n"},
    {KW_HTTP_FORBIDDEN, "Forbidden", ""},
    {KW_HTTP_NOT_FOUND, "Not Found", ""},
    {KW_HTTP_BAD_METHOD, "Method Not Allowed", "Allow: GET, HEAD\r\n"},
    {KW_HTTP_TOO_MANY_REQUESTS, "Too Many Requests", "Retry-After: 1\r\n"},
    {KW_HTTP_TOO_LARGE, "Request Header Fields Too Large", ""},
    {KW_HTTP_UNAVAILABLE, "Service Unavailable", ""},
};

static const struct status_row *status_row(enum kw_http_status status) {
    size_t i = 0;
    while (i + 1 < KW_ARRAY_LEN(statuses) && statuses[i].status != status) i++;
    return &statuses[i];
}

/* ---- teardown ---- */

static struct kw_http_exchange *exchange_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct kw_http_exchange, stream);
}

static void server_unref(struct kw_http_server *server) {
    KW_ASSERT(server->refs > 0);
    if (--server->refs > 0) return;
    kw_pool_free(server->pool);
    kw_free(server);
}

static void exchange_free(struct kw_http_exchange *exchange) {
    KW_ASSERT(exchange->state != WAITING); /* the handler would still respond to it */
    struct kw_http_server *server = exchange->server;
    struct kw_http_exchange **at = &server->exchanges;
    while (*at != exchange) at = &(*at)->next;
    *at = exchange->next;
    kw_outq_clear(&exchange->out, server->pool);
    explicit_bzero(exchange->head, exchange->len); /* it may hold a password */
    kw_free(exchange);
    server_unref(server);
}

static void on_closed(struct kw_stream *stream) {
    struct kw_http_exchange *exchange = exchange_of(stream);
    exchange->closed = true;
    if (exchange->state != WAITING) exchange_free(exchange);
}

static void exchange_close(struct kw_http_exchange *exchange) {
    if (!kw_stream_is_closing(&exchange->stream)) kw_stream_close(&exchange->stream);
}

static void on_end(struct kw_stream *stream, int err KW_UNUSED) {
    exchange_close(exchange_of(stream));
}

static void on_sweep(uv_timer_t *timer) {
    struct kw_http_server *server = timer->data;
    if (!server->exchanges) uv_timer_stop(timer);
    for (struct kw_http_exchange *exchange = server->exchanges; exchange; exchange = exchange->next) {
        if (kw_clock_loop_ms(timer->loop) >= exchange->deadline_ms) exchange_close(exchange);
    }
}

/* ---- the response ---- */

static void flush(struct kw_stream *stream, int err) {
    struct kw_http_exchange *exchange = exchange_of(stream);
    if (!err) err = kw_stream_flush(stream, &exchange->out, exchange->server->pool);
    if (!err && stream->writing) return;
    if (err || stream->tls) {
        exchange_close(exchange); /* TLS ends with an alert, which only closing sends */
    } else {
        exchange->state = LINGERING;
        shutdown(kw_stream_fd(stream), SHUT_WR);
        kw_stream_read(stream, true);
    }
}

static bool queue(struct kw_http_exchange *exchange, const char *bytes, size_t len) {
    return len == 0 || kw_outq_copy_try(&exchange->out, exchange->server->pool, bytes, len, len);
}

void kw_http_respond(struct kw_http_exchange *exchange, enum kw_http_status status, const char *type, const char *body,
                     size_t len) {
    KW_ASSERT(exchange->state == WAITING);
    exchange->state = WRITING;
    if (kw_stream_is_closing(&exchange->stream)) {
        if (exchange->closed) exchange_free(exchange);
        return;
    }
    const struct status_row *row = status_row(status);
    struct kw_str head = {0};
    kw_str_printf(&head, "HTTP/1.1 %d %s\r\nContent-Type: %s\r\nContent-Length: %zu\r\nConnection: close\r\n%s%s\r\n",
                  (int)status, row->name, type, len, row->headers, exchange->server->options.headers);
    bool queued = queue(exchange, head.data, head.len) && (exchange->request.head_only || queue(exchange, body, len));
    kw_str_deinit(&head);
    flush(&exchange->stream, queued ? 0 : UV_ENOMEM);
}

void kw_http_respond_text(struct kw_http_exchange *exchange, enum kw_http_status status, const char *line) {
    struct kw_str body = {0};
    kw_str_printf(&body, "%s\n", line ? line : status_row(status)->name);
    kw_http_respond(exchange, status, "text/plain; charset=utf-8", body.data, body.len);
    kw_str_deinit(&body);
}

/* ---- the request ---- */

static char *alloc_read_buffer(struct kw_stream *stream, size_t *size) {
    struct kw_http_exchange *exchange = exchange_of(stream);
    size_t used = exchange->state == READING ? exchange->len : 0;
    *size = sizeof(exchange->head) - used;
    return exchange->head + used;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_http_exchange *exchange = exchange_of(stream);
    const struct kw_http_options *options = &exchange->server->options;
    if (exchange->state != READING) return;
    exchange->len += len;
    enum kw_http_status status = kw_http_parse(&exchange->request, exchange->head, exchange->len);
    if (status == KW_HTTP_INCOMPLETE) return;
    exchange->state = WAITING;
    kw_stream_read(stream, false);
    if (status == KW_HTTP_OK) {
        options->on_request(options->ctx, exchange, &exchange->request);
    } else {
        kw_http_respond_text(exchange, status, NULL);
    }
}

struct sockaddr_storage kw_http_peer(const struct kw_http_exchange *exchange) {
    struct sockaddr_storage peer = {0};
    memcpy(&peer, &exchange->proxied_peer, sizeof(exchange->proxied_peer));
    return peer.ss_family != AF_UNSPEC ? peer : kw_stream_peer(&exchange->stream);
}

bool kw_http_is_local(const struct kw_http_exchange *exchange) {
    struct sockaddr_storage client = kw_http_peer(exchange), sender = kw_stream_peer(&exchange->stream);
    return kw_address_is_loopback((struct sockaddr *)&client) && kw_address_is_loopback((struct sockaddr *)&sender);
}

/* ---- listening ---- */

/* Closes the oldest idle exchange if over the limit. If all others are busy, that is the new one. */
static void evict_if_full(struct kw_http_server *server) {
    struct kw_http_exchange *oldest_idle = NULL;
    unsigned count = 0;
    for (struct kw_http_exchange *exchange = server->exchanges; exchange; exchange = exchange->next) {
        if (exchange->state != WAITING && kw_stream_is_closing(&exchange->stream)) continue;
        count++;
        if (exchange->state == READING || exchange->state == LINGERING) oldest_idle = exchange;
    }
    if (count > EXCHANGES_MAX && oldest_idle) exchange_close(oldest_idle);
}

static void on_client(void *ctx, int fd, unsigned tag KW_UNUSED, const struct kw_origin *origin) {
    static const struct kw_stream_ops callbacks = {
        .alloc = alloc_read_buffer, .on_read = on_read, .on_end = on_end, .on_flushed = flush, .on_closed = on_closed};
    struct kw_http_server *server = ctx;
    struct kw_http_exchange *exchange = kw_calloc(1, sizeof(*exchange));
    exchange->server = server;
    exchange->deadline_ms = kw_clock_loop_ms(server->sweep.loop) + DEADLINE_MS;
    exchange->next = server->exchanges;
    server->exchanges = exchange;
    server->refs++;
    kw_stream_init(&exchange->stream, server->sweep.loop, &callbacks);
    enum kw_tls_role role = server->options.requires_certificate ? KW_TLS_SERVER_MUTUAL : KW_TLS_SERVER_ONE_WAY;
    if (kw_stream_open(&exchange->stream, fd) ||
        (server->options.tls && kw_stream_tls_start(&exchange->stream, role, NULL))) {
        exchange_close(exchange);
        return;
    }
    if (origin) {
        exchange->proxied_peer = origin->peer;
        kw_stream_tls_set_peer(&exchange->stream, &origin->peer);
    }
    kw_stream_read(&exchange->stream, true);
    evict_if_full(server);
    if (!uv_is_active((uv_handle_t *)&server->sweep)) uv_timer_start(&server->sweep, on_sweep, SWEEP_MS, SWEEP_MS);
}

static void free_handle(uv_handle_t *handle) {
    kw_free(handle);
}

/* Returns the pending connection as a plain descriptor, or -1. libuv accepts only into a handle. */
static int accept_descriptor(uv_stream_t *listener) {
    uv_tcp_t *tcp = kw_malloc(sizeof(*tcp));
    uv_os_fd_t fd;
    uv_tcp_init(listener->loop, tcp);
    bool accepted = uv_accept(listener, (uv_stream_t *)tcp) == 0 && uv_fileno((uv_handle_t *)tcp, &fd) == 0;
    int copy = accepted ? fcntl(fd, F_DUPFD_CLOEXEC, 0) : -1;
    uv_close((uv_handle_t *)tcp, free_handle);
    return copy;
}

static void on_connection(uv_stream_t *listener, int err) {
    struct kw_http_server *server = listener->data;
    int fd = err ? -1 : accept_descriptor(listener);
    if (fd < 0) return; /* out of file descriptors; the client has been dropped */
    if (server->proxy_protocol) {
        kw_proxy_protocol_accept(server->proxy_protocol, fd, 0);
    } else {
        on_client(server, fd, 0, NULL);
    }
}

void kw_http_accept(struct kw_http_server *server) {
    for (unsigned i = 0; i < server->listener_count; i++) {
        int err = uv_listen((uv_stream_t *)&server->listeners[i], BACKLOG, on_connection);
        KW_ASSERT(err == 0); /* the socket is already listening */
    }
}

int kw_http_open(struct kw_http_server **out, uv_loop_t *loop, const struct kw_http_options *options, char *why,
                 size_t why_size) {
    int fds[KW_BIND_MAX];
    int count = kw_bind_open(fds, options->bind, options->port, BACKLOG, why, why_size);
    if (count < 0) return count;
    struct kw_http_server *server = kw_calloc(1, sizeof(*server));
    server->options = *options;
    server->pool = kw_pool_new();
    server->listener_count = (unsigned)count;
    server->refs = server->listener_count + 1;
    uv_timer_init(loop, &server->sweep);
    server->sweep.data = server;
    struct kw_proxy_protocol_options header = {options->proxy_protocol, options->proxy_protocol_from,
                                               "metrics-proxy-protocol", on_client, server};
    if (options->proxy_protocol) server->proxy_protocol = kw_proxy_protocol_new(loop, &header);
    for (int i = 0; i < count; i++) {
        uv_tcp_t *tcp = &server->listeners[i];
        uv_tcp_init(loop, tcp);
        tcp->data = server;
        int err = uv_tcp_open(tcp, fds[i]);
        KW_ASSERT(err == 0);
    }
    if (!options->deferred) kw_http_accept(server);
    *out = server;
    return 0;
}

static void on_handle_closed(uv_handle_t *handle) {
    server_unref(handle->data);
}

bool kw_http_is_busy(const struct kw_http_server *server) {
    const struct kw_http_exchange *exchange = server->exchanges;
    while (exchange && exchange->state == LINGERING) exchange = exchange->next;
    return exchange != NULL;
}

void kw_http_close_listeners(struct kw_http_server *server) {
    while (server->listener_count > 0)
        uv_close((uv_handle_t *)&server->listeners[--server->listener_count], on_handle_closed);
}

void kw_http_close(struct kw_http_server *server) {
    if (server->proxy_protocol) kw_proxy_protocol_close(server->proxy_protocol);
    for (struct kw_http_exchange *exchange = server->exchanges; exchange; exchange = exchange->next)
        exchange_close(exchange);
    kw_http_close_listeners(server);
    uv_close((uv_handle_t *)&server->sweep, on_handle_closed);
}
