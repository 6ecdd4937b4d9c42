/*
 * Serves the proxy's `metrics-port` (base/status/site.h) and sends reports for the metadata service's status page. Main
 * thread only; workers just add their counters to a snapshot.
 */
#pragma once

#include <uv.h>

#include "cluster/discovery/discovery.h"
#include "proxy/core/server.h"
#include "proxy/settings/settings.h"

struct kw_admin_status;

enum kw_admin_status_phase { KW_STATUS_STARTING, KW_STATUS_SERVING, KW_STATUS_STOPPING };

/*
 * Binds the port and records it in `server`. Returns 0, or KW_EIO or KW_EINVALID after printing the reason to stderr.
 */
int kw_admin_status_open(struct kw_admin_status **out, uv_loop_t *loop, struct kw_server *server,
                         const struct kw_settings *settings);

void kw_admin_status_set_phase(struct kw_admin_status *status, enum kw_admin_status_phase phase);
/* Returns true if /readyz would succeed. */
bool kw_admin_status_is_ready(const struct kw_admin_status *status);

/* See kw_site_set_listening() and kw_site_is_busy(). */
void kw_admin_status_set_listening(struct kw_admin_status *status, bool on);
bool kw_admin_status_is_busy(const struct kw_admin_status *status);
/* Takes a reference to the topology. `discovery` is borrowed until kw_admin_status_close(). */
void kw_admin_status_set_topology(struct kw_admin_status *status, struct kw_discovery *discovery,
                                  struct kw_topology *topology);

/* Schedules a report to the metadata service. `ctx` is the struct kw_admin_status. */
void kw_admin_status_report(void *ctx);

/* Call after the workers have stopped and the main thread has drained its mailbox. */
void kw_admin_status_close(struct kw_admin_status *status);
/* Call after the event loop has exited. */
void kw_admin_status_free(struct kw_admin_status *status);
