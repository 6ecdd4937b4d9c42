/*
 * Parses the head of an untrusted HTTP/1 request (RFC 9112) for a read-only server. Bodies are never read, because each
 * connection carries one request. No I/O; thread-safe.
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

#endif
