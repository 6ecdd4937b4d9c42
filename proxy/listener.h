/*
 * The listening sockets. Connections are accepted on the main thread and handed
 * on as descriptors. A client too many gets Redis's error and is closed.
 */
#ifndef KW_PROXY_LISTENER_H
#define KW_PROXY_LISTENER_H

#include <stdbool.h>
#include <uv.h>

#include "proxy/settings.h"

struct kw_listener;

struct kw_listener_hooks {
    void (*on_client)(void *ctx, int fd, unsigned port_kind); /* takes the descriptor over */
    bool (*may_accept)(void *ctx, int fd);
    void *ctx;
};

/* Binds the ports at every address of `bind`. Prints why not to standard error. 0 or KW_EIO, KW_EINVALID. */
int kw_listener_open(struct kw_listener **out, uv_loop_t *loop, const struct kw_settings *settings,
                     const struct kw_listener_hooks *hooks);
/* The directive of the port that a connection to host:port would come in by; NULL: none. May block to resolve. */
const char *kw_listener_port_at(const struct kw_listener *listener, const char *host, unsigned port);
void kw_listener_start(struct kw_listener *listener);
/* Stops accepting connections. Free the listener with kw_free() after the loop has ended. */
void kw_listener_close(struct kw_listener *listener);

#endif
