/*
 * The Sentinel port: each proxy also acts as a Redis Sentinel that reports one of the live proxies as the master.
 * Sentinel-aware clients then find a proxy, and leave a failed one, without a load balancer.
 *
 * Any proxy can serve any client, so the proxies need not agree and there are no elections. Each checks the others
 * (peers.c) and assigns its own clients (placement.c). Main thread only, so the request path is not involved.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_channel;
struct kw_channel_message;
struct kw_sentinel;
struct kw_server;
struct kw_settings;
struct kw_admin_status;

/*
 * Returns NULL if no Sentinel port is configured, which the other functions accept. The arguments are borrowed.
 * `status` reports whether this proxy is ready for clients.
 */
struct kw_sentinel *kw_sentinel_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                    const struct kw_admin_status *status);

/* Starts checking the other proxies. Call it when the listener starts accepting. Further calls do nothing. */
void kw_sentinel_start(struct kw_sentinel *sentinel);

/* Takes ownership of a connection to a Sentinel port. */
void kw_sentinel_accept(struct kw_sentinel *sentinel, int fd, bool tls);

/* Returns the number of open connections. */
size_t kw_sentinel_client_count(const struct kw_sentinel *sentinel);

/* Rechecks now whether this proxy is ready, and notifies the clients that must move. A timer also does this. */
void kw_sentinel_refresh(struct kw_sentinel *sentinel);

/* Returns true once queries no longer wait for the other proxies, or if there is no Sentinel port. */
bool kw_sentinel_is_settled(const struct kw_sentinel *sentinel);

/* For a hot restart: sends the plaintext connections to the new process, and closes them here. */
void kw_sentinel_send_clients(struct kw_sentinel *sentinel, struct kw_channel *channel);
/* Takes over such a connection. Ignores other messages. Requires kw_sentinel_is_settled(). */
void kw_sentinel_receive_client(struct kw_sentinel *sentinel, struct kw_channel_message *message);

/*
 * Closes all connections without announcing anything, so that a process that takes over the port keeps the clients.
 * Call it after the listener has stopped accepting. The loop frees the memory.
 */
void kw_sentinel_close(struct kw_sentinel *sentinel);
