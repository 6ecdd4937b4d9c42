/* Health checks of the proxies that are announced to cluster clients. Runs on the event loop's thread. */
#pragma once

#include <uv.h>

#include "cluster/nodes/control_link.h"
#include "cluster/proxies/proxies.h"

/*
 * Each gets one query per second, and is absent while it drains, or after three seconds without a connection. If none
 * replies, not even this process, the addresses are probably reachable only from elsewhere, such as through a load
 * balancer. No proxy is considered absent in that case.
 */
struct kw_proxy_watch;

/* The name of the connections, and the line that a draining proxy adds to CLUSTER INFO. */
#define KW_PROXY_WATCH_CLIENT   "keyway-proxy-watch"
#define KW_PROXY_WATCH_DRAINING "keyway_draining:1\r\n"

/* `on_change` runs from the loop when the result of kw_proxy_watch_absent() may have changed. */
struct kw_proxy_watch *kw_proxy_watch_new(uv_loop_t *loop, void (*on_change)(void *ctx), void *ctx);

/* Sets the proxies to watch and their client password ("" for none). Both are copied. A single proxy is not watched. */
void kw_proxy_watch_set(struct kw_proxy_watch *watch, const struct kw_proxies *proxies, const char *password);

bool kw_proxy_watch_absent(const struct kw_proxy_watch *watch, const struct kw_proxy *proxy);

/* Closes the watch and frees it from the loop. No more callbacks run. */
void kw_proxy_watch_close(struct kw_proxy_watch *watch);
