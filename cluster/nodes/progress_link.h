/*
 * A connection that shows when a silent node has finished a slow command, so that 'busy-timeout' limits each command
 * instead of their sum. The failure detector's main link cannot, because it times out long before. Loop thread only.
 */
#pragma once

#include "cluster/nodes/control_link.h"

struct kw_progress_link;

/* Starts to connect, and reconnects by itself. `host` and `auth` are borrowed until the link is freed. */
struct kw_progress_link *kw_progress_link_new(uv_loop_t *loop, const char *host, unsigned port,
                                              const struct kw_control_link_auth *auth);
/* Accepts NULL. */
void kw_progress_link_free(struct kw_progress_link *progress);

/*
 * Returns true if the node has made progress while it was blocked, since the last call. Call it several times per
 * second. `silent_ms` is the time since the node's last reply on any other connection.
 */
bool kw_progress_link_poll(struct kw_progress_link *progress, uint64_t silent_ms);
