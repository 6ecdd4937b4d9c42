/*
 * The order of a strict client: a request takes effect after all of the client's earlier requests.
 *
 * Sharing a link is not enough, even within a slot. Once the slot starts to migrate, its node redirects a command on a
 * new key, and still runs the next one. So a request waits until the earlier ones have completed, except in these
 * forms, which keep their order anyway:
 *
 * - Reads run at once, and prove that their values were all current at one time (timed_read.h).
 * - Adjacent commands of any slots form a queued batch (batch.h).
 * - Adjacent requests for one slot form a bundle (bundle.h), or follow each other if no migration can separate them.
 * - Adjacent cross-slot transactions share a commit (txn.h).
 */
#pragma once

#include "proxy/core/order_costs.h"
#include "proxy/core/request.h"

static inline bool kw_order_strict_applies(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_STRICT;
}

/* Returns true for a part of a split command that must be atomic. It is never sent by itself. */
static inline bool kw_order_strict_is_part(const struct kw_request *req) {
    return req->parent && req->parent->group->is_split && kw_order_strict_applies(req);
}

/* Returns true if a strict request may be sent while the one before it is in flight. */
bool kw_order_strict_may_follow(const struct kw_request *req);

/* Tells `keyway-cli advice` that the order has delayed an active request. */
void kw_order_strict_note_cost(const struct kw_request *req, enum kw_order_cost cost);
