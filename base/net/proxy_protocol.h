/*
 * Reads the PROXY protocol header (proxy_header.h) of accepted connections. It consumes exactly the header, so that TLS
 * or any other protocol starts on the socket as usual. Only trusted peers are read from. Event loop thread only.
 */
#ifndef KW_BASE_NET_PROXY_PROTOCOL_H
#define KW_BASE_NET_PROXY_PROTOCOL_H

#include <stdbool.h>
#include <uv.h>

#include "base/net/proxy_header.h"

/* What a port expects from trusted peers. */
enum kw_proxy_protocol_mode { KW_PROXY_PROTOCOL_OFF, KW_PROXY_PROTOCOL_OPTIONAL, KW_PROXY_PROTOCOL_REQUIRED };
extern const char *const kw_proxy_protocol_mode_names[];

/* Takes ownership of `fd`. `origin` is borrowed, and NULL if the addresses of the socket apply. */
typedef void kw_proxy_protocol_fn(void *ctx, int fd, unsigned tag, const struct kw_origin *origin);

struct kw_proxy_protocol_options {
    /* Borrowed settings, which are read again for each connection. */
    const int *mode;      /* enum kw_proxy_protocol_mode */
    char *const *trusted; /* networks, separated by spaces; see kw_network_check() */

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

#endif
