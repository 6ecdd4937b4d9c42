/*
 * The PROXY protocol, versions 1 (text) and 2 (binary). A load balancer sends its header before any other bytes, to
 * pass on the addresses of the client's connection. The specification is doc/proxy-protocol.txt in HAProxy.
 *
 * The parser does no I/O, and is thread-safe. The reader consumes exactly the header of an accepted connection, so that
 * TLS or any other protocol starts on the socket as usual. Only trusted peers are read from. Event loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/net/address.h"

/* Bytes. Version 2 allows 64 KiB of extensions, but load balancers send a few hundred bytes at most. */
enum { KW_PROXY_HEADER_MAX = 4096 };

/* The addresses of the connection between the client and the load balancer. */
struct kw_origin {
    union kw_address peer, local;
};

struct kw_proxy_header {
    size_t len;
    struct kw_origin origin; /* AF_UNSPEC if the header has no IP addresses, as for a health check */
};

enum kw_proxy_header_status {
    KW_PROXY_HEADER_OK,
    KW_PROXY_HEADER_INCOMPLETE, /* never for KW_PROXY_HEADER_MAX bytes or more */
    KW_PROXY_HEADER_ABSENT,     /* the input starts with neither signature */
    KW_PROXY_HEADER_INVALID,
};

/* Parses the first bytes of a connection. `header` is valid only for KW_PROXY_HEADER_OK. */
enum kw_proxy_header_status kw_proxy_protocol_parse_header(struct kw_proxy_header *header, const char *bytes,
                                                           size_t len);

/* What a port expects from trusted peers. */
enum kw_proxy_protocol_mode { KW_PROXY_PROTOCOL_OFF, KW_PROXY_PROTOCOL_OPTIONAL, KW_PROXY_PROTOCOL_REQUIRED };
extern const char *const kw_proxy_protocol_mode_names[];

/* Takes ownership of `fd`. `origin` is borrowed, and NULL if the addresses of the socket apply. */
typedef void kw_proxy_protocol_fn(void *ctx, int fd, unsigned tag, const struct kw_origin *origin);

struct kw_proxy_protocol_options {
    /* Borrowed settings, which are read again for each connection. */
    const int *mode;      /* enum kw_proxy_protocol_mode */
    char *const *trusted; /* networks, separated by spaces; see kw_address_check_network() */

    const char *directive; /* the name of `mode`, for the log */
    kw_proxy_protocol_fn *on_ready;
    void *ctx;
};

struct kw_proxy_protocol *kw_proxy_protocol_new(uv_loop_t *loop, const struct kw_proxy_protocol_options *options);

/*
 * Takes ownership of a non-blocking socket, and passes it and `tag` to `on_ready`, now or later. If a header is
 * invalid, or required but missing after 5 seconds, it logs a warning and closes the socket instead.
 */
void kw_proxy_protocol_accept(struct kw_proxy_protocol *reader, int fd, unsigned tag);

/* Stops or resumes reading the sockets that are waiting. Accept no others while the reader is suspended. */
void kw_proxy_protocol_suspend(struct kw_proxy_protocol *reader, bool suspended);

/* Closes each waiting socket, after lending it to `visit` unless that is NULL. None of its input has been consumed. */
typedef void kw_proxy_protocol_release_fn(void *ctx, int fd, unsigned tag);
void kw_proxy_protocol_release(struct kw_proxy_protocol *reader, kw_proxy_protocol_release_fn *visit, void *ctx);

/* Closes the sockets that are still waiting, and frees the reader. No more callbacks run. */
void kw_proxy_protocol_close(struct kw_proxy_protocol *reader);
