/*
 * Finds a client's contract from the `consistency` setting and the ACL rule of the same name. The rule wins, unless it
 * is `default`, and KEYWAY CONSISTENCY wins over both. A strict client gets the behavior of a single server:
 *
 * - Its commands take effect in the order in which it has sent them (order/strict.h).
 * - A command with keys in several slots is atomic.
 *
 * A per-slot client gets both only within each slot. If neither the rule nor the setting chooses, the client is strict
 * wherever the cluster can provide that.
 *
 * All of these can change at any time, so each request records the contract as KW_REQF_STRICT. Worker thread only.
 */
#pragma once

#include "cluster/acl/user.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

/* Sets what `default` means, once it is known whether the cluster is attached, and logs a change. Main thread. */
void kw_consistency_set_default(struct kw_server *server, bool is_per_slot);

/* Returns the value that applies to the client. */
static inline enum kw_consistency kw_consistency_of(const struct kw_pipeline *pipeline) {
    if (pipeline->opts_out_of_order) return KW_CONSISTENCY_PER_SLOT;
    if (pipeline->consistency != KW_CONSISTENCY_DEFAULT) return pipeline->consistency;
    return kw_server_limits(pipeline->worker->server)->consistency;
}

/*
 * Returns true if `default` means strict. An attached cluster always has the module. A proxy that has not reached its
 * metadata service yet must assume that the cluster is attached, or a restart would weaken its clients' contract.
 */
static inline bool kw_consistency_is_strict_by_default(const struct kw_worker *worker) {
    const struct kw_server *server = worker->server;
    if (server->is_per_slot_by_default) return false;
    return KW_LIKELY(worker->links.module != KW_MODULE_ABSENT) || server->may_lock_known;
}

/* Returns true if the client's next command is strict. */
static inline bool kw_consistency_is_strict(const struct kw_pipeline *pipeline) {
    enum kw_consistency value = kw_consistency_of(pipeline);
    if (value == KW_CONSISTENCY_DEFAULT) return kw_consistency_is_strict_by_default(pipeline->worker);
    return value == KW_CONSISTENCY_STRICT;
}

/*
 * Returns true if the client is strict because its user or the proxy says so. Only then do its reads ignore
 * `read-from`, and its blocking reads wait for a shard that is down.
 */
static inline bool kw_consistency_is_explicit(const struct kw_pipeline *pipeline) {
    return kw_consistency_of(pipeline) == KW_CONSISTENCY_STRICT;
}
