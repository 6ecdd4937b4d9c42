/*
 * Tracks whether the whole cluster is down, for PING. Clients with a standby database use PING to decide when to leave,
 * so it must fail when their requests do. It must not fail during the failover of a single shard, which only delays
 * them.
 */
#pragma once

#include "base/base.h"

struct kw_server;

/* Records whether the latest topology has a reachable shard. Main thread. */
void kw_outage_set_reachable(struct kw_server *server, bool has_shard);

/* Call it when a request has waited for a node in vain. It has no effect while a shard is reachable. Any thread. */
void kw_outage_note_timeout(struct kw_server *server);

/* Returns true if no shard is reachable, and a request has failed or would have by `now_us` (monotonic). Any thread. */
bool kw_outage_fails_requests(const struct kw_server *server, uint64_t now_us);
