/*
 * The listening sockets. The main thread accepts connections and hands the descriptors to workers. A client over the
 * limit gets Redis's error and is closed.
 */
#pragma once

#include <uv.h>

#include "base/net/channel.h"
#include "base/net/proxy_protocol.h"
#include "proxy/settings/settings.h"

struct kw_listener;

struct kw_listener_hooks {
    kw_proxy_protocol_fn *on_client; /* the tag has the KW_PORT_ bits */
    bool (*may_accept)(void *ctx, int fd);
    void *ctx;
};

/*
 * Binds the ports on every `bind` address, and the Unix socket. Borrows `settings`. Returns 0, or prints the reason and
 * returns KW_EIO or KW_EINVALID.
 */
int kw_listener_open(struct kw_listener **out, uv_loop_t *loop, const struct kw_settings *settings,
                     const struct kw_listener_hooks *hooks);
/* Returns the directive of the listening port at host:port, or NULL. May block on name resolution. */
const char *kw_listener_port_at(const struct kw_listener *listener, const char *host, unsigned port);
void kw_listener_start(struct kw_listener *listener);
/* Leaves new connections in the backlog, or to another process, until kw_listener_start(). */
void kw_listener_pause(struct kw_listener *listener);
/* For a hot restart, after kw_listener_pause(): sends the connections that still wait for their PROXY header. */
void kw_listener_send_pending(struct kw_listener *listener, struct kw_channel *channel);
/* Takes over such a connection. Ignores other messages. */
void kw_listener_receive_pending(struct kw_listener *listener, struct kw_channel_message *message);
/* Calls kw_virtual_ip_hold() for each port. Close the listener next. */
void kw_listener_hold_virtual_ip(const struct kw_listener *listener, const char *ip);
/* Stops accepting connections. Free the listener with kw_free() after the loop has ended. */
void kw_listener_close(struct kw_listener *listener);

/* Checks that the client ports are enabled and distinct. Returns 0, or KW_EINVALID after printing an error. */
int kw_listener_check(const struct kw_settings *settings);

/*
 * For --check-config: prints the problems that startup would find only by opening the sockets. `metrics_port` may be 0.
 * Returns 0 or KW_EINVALID.
 */
int kw_listener_predict(const struct kw_settings *settings, long long metrics_port);
