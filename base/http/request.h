/*
 * Parses the head of an HTTP/1 request (RFC 9112), as far as a read-only server needs it. Bodies are never read: a
 * connection carries one request. The bytes are not trusted. Pure; any thread.
 */
#ifndef KW_BASE_HTTP_REQUEST_H
#define KW_BASE_HTTP_REQUEST_H

#include <stdbool.h>
#include <stddef.h>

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

/* Borrows from the bytes. A header field that is missing has NULL as its data. */
struct kw_http_request {
    bool head_only;     /* the method is HEAD; else it is GET */
    struct kw_arg path; /* without the query; not decoded */
    struct kw_arg host, accept, authorization;
};

/* Parses all that has come so far. Returns KW_HTTP_OK, KW_HTTP_INCOMPLETE, or the status to refuse it with. */
enum kw_http_status kw_http_parse(struct kw_http_request *request, const char *bytes, size_t len);

struct kw_http_login {
    struct kw_arg user, password; /* point into `decoded` */
    char decoded[KW_HTTP_HEAD_MAX];
};

/* Decodes Basic credentials (RFC 7617). False when the request has none, or malformed ones. */
bool kw_http_login(const struct kw_http_request *request, struct kw_http_login *login);

/* Whether Host has a name that somebody else's DNS could lead here: it is neither an address nor localhost. */
bool kw_http_host_is_named(const struct kw_http_request *request);

#endif
