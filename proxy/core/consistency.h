/*
 * The `consistency` setting, and the ACL rule of the same name. A strict client gets the behavior of a single server:
 *
 * - Its commands take effect in the order in which it has sent them (order/strict.h).
 * - A command with keys in several slots runs as a transaction instead of being split (dispatch/dispatch.c, and
 *   txn/blocking/ for those that block).
 * - Its reads use the primaries (request/route/route.c).
 *
 * Both can change at any time, so each request records the mode as KW_REQF_STRICT. Worker thread only.
 */
#pragma once

#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

/* Returns true if the client's next command is strict. */
static inline bool kw_consistency_is_strict(const struct kw_pipeline *pipeline) {
    return pipeline->has_strict_user || kw_server_limits(pipeline->worker->server)->is_strict;
}
