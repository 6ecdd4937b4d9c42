/*
 * A small HTTP/1.1 server for GET and HEAD, with one request per connection. The connection count, request size and
 * exchange duration are bounded. Event loop thread only.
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
    bool tls; /* uses the context from base/tls/certificates.h */
    /* Borrowed settings for base/net/proxy_protocol.h. NULL disables the protocol. */
    const int *proxy_protocol;
    char *const *proxy_protocol_from;
    const char *headers; /* borrowed; CRLF-terminated lines added to every response */
    bool deferred;       /* leave connections in the backlog until kw_http_accept() */
    /* Must call kw_http_respond exactly once, now or later. The exchange and the request are valid until then. */
    void (*on_request)(void *ctx, struct kw_http_exchange *exchange, const struct kw_http_request *request);
    void *ctx;
};

/* Starts listening. Returns 0, or KW_EIO or KW_EINVALID with the reason in `why`. */
int kw_http_open(struct kw_http_server **out, uv_loop_t *loop, const struct kw_http_options *options, char *why,
                 size_t why_size);
/* Starts accepting connections, if that was deferred. */
void kw_http_accept(struct kw_http_server *server);
/* Closes the listening sockets, and lets the current exchanges finish. */
void kw_http_close_listeners(struct kw_http_server *server);
/* Returns true if a connection still waits for its response. */
bool kw_http_is_busy(const struct kw_http_server *server);
/* Closes all sockets. The server frees itself once every request has been responded to. */
void kw_http_close(struct kw_http_server *server);

/* Returns the client's address, which comes from the PROXY protocol header if there is one. */
struct sockaddr_storage kw_http_peer(const struct kw_http_exchange *exchange);
/* Returns true if the client is on this host. A client that is local to a remote load balancer is not. */
bool kw_http_is_local(const struct kw_http_exchange *exchange);

/* Sends a copy of the body if the client is still connected. `type` is its media type. */
void kw_http_respond(struct kw_http_exchange *exchange, enum kw_http_status status, const char *type, const char *body,
                     size_t len);
/* Responds with one line of plain text, or with the reason phrase if `line` is NULL. */
void kw_http_respond_text(struct kw_http_exchange *exchange, enum kw_http_status status, const char *line);

#endif
