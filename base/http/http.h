/*
 * A small HTTP/1.1 server for GET and HEAD, with one request per connection. The connection count, request size and
 * exchange duration are bounded. Event loop thread only.
 *
 * The parser reads the head of an untrusted request (RFC 9112), and never a body. It does no I/O, and is thread-safe.
 */
#pragma once

#include <sys/socket.h>
#include <uv.h>

#include "base/arg.h"

enum { KW_HTTP_HEAD_MAX = 16 * 1024 }; /* bytes; browsers also send the cookies of other ports of the host */

enum kw_http_status {
    KW_HTTP_INCOMPLETE = 0,
    KW_HTTP_OK = 200,
    KW_HTTP_BAD_REQUEST = 400,
    KW_HTTP_UNAUTHORIZED = 401,
    KW_HTTP_FORBIDDEN = 403,
    KW_HTTP_NOT_FOUND = 404,
    KW_HTTP_BAD_METHOD = 405,
    KW_HTTP_TOO_MANY_REQUESTS = 429,
    KW_HTTP_TOO_LARGE = 431,
    KW_HTTP_UNAVAILABLE = 503,
};

/* Points into the input. A missing header field has NULL data. */
struct kw_http_request {
    bool head_only;     /* the method is HEAD instead of GET */
    struct kw_arg path; /* without the query; not decoded */
    struct kw_arg host, accept, authorization;
};

/* Parses the bytes received so far. Returns KW_HTTP_OK, KW_HTTP_INCOMPLETE, or an error status for the response. */
enum kw_http_status kw_http_parse(struct kw_http_request *request, const char *bytes, size_t len);

struct kw_http_login {
    struct kw_arg user, password; /* point into `decoded` */
    char decoded[KW_HTTP_HEAD_MAX];
};

/* Decodes Basic credentials (RFC 7617). Returns false if they are missing or malformed. */
bool kw_http_login(const struct kw_http_request *request, struct kw_http_login *login);

/* Returns true if Host is a DNS name other than localhost, which makes DNS rebinding possible. */
bool kw_http_host_is_dns_name(const struct kw_http_request *request);

struct kw_http_server;
struct kw_http_exchange;

struct kw_http_options {
    const char *bind; /* see base/net/bind.h */
    unsigned port;
    bool tls;                  /* uses the context from base/tls/tls.h */
    bool requires_certificate; /* from each client, if `tls` is set */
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
