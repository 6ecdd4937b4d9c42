/*
 * Decides when a request has waited long enough. `timeout_us` is request-timeout, which counts from req->start_us. That
 * moves forward for waits that are not the node's fault, such as those behind the client's own transactions.
 */
#pragma once

#include "proxy/core/request.h"

/* What a link knows about the requests in flight on it. Times are those of kw_worker_now_us(), or 0 for never. */
struct kw_order_link_times {
    uint64_t last_read_us;
    uint64_t resumed_us; /* when a delay that was not the node's fault has ended, such as backpressure */
    bool is_blocked;     /* the request in question has KW_REQF_UNBOUNDED, and has reached the node */
    uint64_t silence_us; /* with `is_blocked`: for how long the node has been unreachable on other connections */
};

/* Returns true if the reply to a request in flight is overdue. */
bool kw_order_deadline_is_overdue(const struct kw_request *req, const struct kw_order_link_times *link, uint64_t now_us,
                                  uint64_t timeout_us);

/* Returns true for a parked request that may be failed. Other code completes one that is only keeping its place. */
bool kw_order_deadline_applies(const struct kw_request *req);
/* Returns true if such a request has expired. */
bool kw_order_deadline_has_expired(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us);

/*
 * A long pipeline of transactions or strict requests can take any time. Each has its own timeout, so the requests that
 * wait for them need none. The first function suspends a parked request's timeout. The second ends that, and lets the
 * timeout start over if the request has waited for another command.
 */
void kw_order_deadline_stop_clock(struct kw_request *req);
void kw_order_deadline_restart_clock(struct kw_request *req);

/* Returns true if a blocking command that a lock has evicted still has the time to let older clients go first. */
bool kw_order_deadline_may_await_turn(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us);

/* Call it when a node rejects a request because it does not serve. Extends the timeout if the node was busy first. */
void kw_order_deadline_discount_stall(struct kw_request *req, uint64_t now_us);
