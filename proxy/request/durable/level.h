/*
 * Finds the durability of a client's request. `durable` can be set for the proxy, for a key family and for an ACL
 * user, and cluster/durability.h has the rules that combine them. Worker thread only.
 */
#pragma once

#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

/* Sets the durability of the client's ACL user, which applies to its subsequent requests. */
static inline void kw_durable_set_user(struct kw_pipeline *pipeline, struct kw_durability durability) {
    pipeline->durability = durability;
}

/* Returns the level for keys and a user with these values. Test it with kw_durability_is_set(). */
static inline struct kw_durability kw_durable_resolve(const struct kw_worker *worker, struct kw_durability keys,
                                                      struct kw_durability user) {
    struct kw_durability setting = kw_server_limits(worker->server)->durable;
    if (KW_LIKELY(kw_durability_inherits(keys) && kw_durability_inherits(user))) return setting;
    return kw_durability_resolve(keys, user, setting);
}

/*
 * Returns the level of a read or a write. If it is off, the result has no requirement, but may have `is_off`. So it
 * can be stored in req->plan.durability and resolved again, even after the client has left.
 */
static inline struct kw_durability kw_durable_required(const struct kw_worker *worker, const struct kw_request *req) {
    struct kw_durability user = req->pipeline ? req->pipeline->durability : (struct kw_durability){0};
    return kw_durable_resolve(worker, req->plan.durability, user);
}
