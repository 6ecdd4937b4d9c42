/*
 * Health checks for the announced proxies. Each gets one query per second on a persistent connection, and is absent
 * while it drains, or after three seconds without a reply. If none replies, not even this process, the addresses are
 * probably reachable only from elsewhere, such as through a load balancer. No proxy is considered absent in that case.
 * Runs on the event loop's thread.
 */
#ifndef KW_CLUSTER_TOPOLOGY_PROXY_WATCH_H
#define KW_CLUSTER_TOPOLOGY_PROXY_WATCH_H

#include <stdbool.h>
#include <uv.h>

#include "cluster/topology/proxies.h"

/* The name of the connections, and the line that a draining proxy adds to CLUSTER INFO. */
#define KW_PROXY_WATCH_CLIENT   "keyway-proxy-watch"
#define KW_PROXY_WATCH_DRAINING "keyway_draining:1\r\n"

struct kw_proxy_watch;

/* `on_change` runs from the loop when the result of kw_proxy_watch_absent() may have changed. */
struct kw_proxy_watch *kw_proxy_watch_new(uv_loop_t *loop, void (*on_change)(void *ctx), void *ctx);

/* Sets the proxies to watch and their client password ("" for none). Both are copied. A single proxy is not watched. */
void kw_proxy_watch_set(struct kw_proxy_watch *watch, const struct kw_proxies *proxies, const char *password);

bool kw_proxy_watch_absent(const struct kw_proxy_watch *watch, const struct kw_proxy *proxy);

/* Closes the watch and frees it from the loop. No more callbacks run. */
void kw_proxy_watch_close(struct kw_proxy_watch *watch);

#endif
