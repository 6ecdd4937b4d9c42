/*
 * The order of `consistency strict`: a request waits until all of its client's earlier requests have completed.
 *
 * Sharing a link is not enough, even within a slot. Once the slot starts to migrate, its node redirects a command on a
 * new key, and still runs the next one. So requests go together only in the two forms that keep their order anyway:
 *
 * - Adjacent requests for one slot form a bundle (bundle.h).
 * - Adjacent cross-slot transactions form a batch (txn.h).
 */
#pragma once

#include "proxy/core/request.h"

/*
 * The proxy reads no more of a strict client's pipeline than this many requests, which fill two bundles. Each reply
 * causes a pass over the waiting ones, so a long queue would cost more than the requests themselves.
 */
enum { KW_STRICT_MAX_REQUESTS = 128 };

static inline bool kw_order_strict_applies(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_STRICT;
}
