/*
 * The proxy's side of `metrics-port` (base/status/site.h), and its reports for the page of the metadata service.
 * Main thread: workers only add their counters to a snapshot.
 */
#ifndef KW_PROXY_ADMIN_STATUS_H
#define KW_PROXY_ADMIN_STATUS_H

#include <uv.h>

#include "cluster/topology/discovery.h"
#include "proxy/core/server.h"
#include "proxy/settings.h"

struct kw_status;

enum kw_status_phase { KW_STATUS_STARTING, KW_STATUS_SERVING, KW_STATUS_STOPPING };

/* Binds the port, and sets it in server->facts. 0, or KW_EIO or KW_EINVALID with the reason on standard error. */
int kw_status_open(struct kw_status **out, uv_loop_t *loop, struct kw_server *server,
                   const struct kw_settings *settings);

void kw_status_set_phase(struct kw_status *status, enum kw_status_phase phase);
/* Takes a reference to the topology. `discovery`, which has found it, is borrowed until the status is closed. */
void kw_status_set_topology(struct kw_status *status, struct kw_discovery *discovery, struct kw_topology *topology);

/* Sends the metadata service a report soon. `ctx` is the status. */
void kw_status_report(void *ctx);

/* When the workers have ended, and the main thread has read their last messages. */
void kw_status_close(struct kw_status *status);
/* When the loop has ended. */
void kw_status_free(struct kw_status *status);

#endif
