/*
 * A small HTTP/1.1 server for GET and HEAD, with one request for each connection. The number of connections, the size
 * of a request and the time of an exchange are bounded. Thread of the loop.
 */
#ifndef KW_BASE_HTTP_SERVER_H
#define KW_BASE_HTTP_SERVER_H

#include <stddef.h>
#include <sys/socket.h>
#include <uv.h>

#include "base/http/request.h"

struct kw_http_server;
struct kw_http_exchange;

struct kw_http_options {
    const char *bind; /* see base/net/bind.h */
    unsigned port;
    bool tls;            /* by the configuration of base/tls/tls.h */
    const char *headers; /* borrowed; lines for every response, each with its CRLF */
    /* Must call kw_http_respond exactly once, now or later. The exchange and the request are valid until then. */
    void (*on_request)(void *ctx, struct kw_http_exchange *exchange, const struct kw_http_request *request);
    void *ctx;
};

/* Listens and accepts. 0, or KW_EIO or KW_EINVALID with the reason in `why`. */
int kw_http_open(struct kw_http_server **out, uv_loop_t *loop, const struct kw_http_options *options, char *why,
                 size_t why_size);
/* Closes all sockets. The server frees itself once every request has been responded to. */
void kw_http_close(struct kw_http_server *server);

struct sockaddr_storage kw_http_peer(const struct kw_http_exchange *exchange);

/* Sends a copy of the body, if the client is still there. `type` is its media type. */
void kw_http_respond(struct kw_http_exchange *exchange, enum kw_http_status status, const char *type, const char *body,
                     size_t len);
/* The same with a line of plain text; NULL: the name of the status. */
void kw_http_respond_text(struct kw_http_exchange *exchange, enum kw_http_status status, const char *line);

#endif
