/* The timeouts of parked requests and of those in flight. */
#include "proxy/order/deadline.h"

#include <sys/param.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/retry.h"
#include "proxy/order/strict.h"

enum { RETRY_GRACE_US = 100 * 1000, STALL_US = 1000 * 1000 };

static bool has_waited(const struct kw_request *req, uint64_t now_us, uint64_t duration_us) {
    return now_us - req->start_us >= duration_us;
}

/* The part that holds up an atomic command times out for all, so that the error has its reason. */
static bool waits_for_other_part(const struct kw_request *req) {
    const struct kw_request *cause = kw_order_strict_is_part(req) ? req->parent->group->cause : NULL;
    return cause && cause != req && (cause->state == KW_REQ_PARKED || kw_request_has_link(cause));
}

bool kw_order_deadline_applies(const struct kw_request *req) {
    if (waits_for_other_part(req)) return false;
    return req->state == KW_REQ_PARKED && !req->is_async && !req->order.txn && !req->order.is_clock_stopped;
}

void kw_order_deadline_stop_clock(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_PARKED && !req->order.is_in_doubt); /* a resend must keep its deadline: see loss.h */
    req->order.is_clock_stopped = true;
    /* The parts of a command wait for each other in every attempt, so it would never time out. */
    if (kw_request_root(req) != kw_request_root(req->pipeline->order.head)) req->order.is_clock_reset = true;
}

void kw_order_deadline_restart_clock(struct kw_request *req) {
    if (req->order.is_clock_reset) req->start_us = kw_worker_now_us(req->pipeline->worker);
    req->order.is_clock_stopped = req->order.is_clock_reset = false;
}

bool kw_order_deadline_has_expired(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    return has_waited(req, now_us, timeout_us);
}

/* Giving up the position is better than timing out because older clients are evicted again and again. */
bool kw_order_deadline_may_await_turn(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    return !has_waited(req, now_us, timeout_us / 2) && !(req->blocking.until_us && now_us >= req->blocking.until_us);
}

/* A blocked command has its own timeout, and gets half of request-timeout for the reply. */
static bool is_past_own_timeout(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    uint64_t until_us = req->blocking.until_us;
    if (until_us == 0 || until_us == UINT64_MAX) return false;
    return now_us >= until_us + timeout_us / 2 && now_us >= req->start_us + timeout_us;
}

/*
 * Its node may also be frozen or cut off, without being replaced. The first request-timeout leaves time for a slow
 * command or a failover. The second is what the client would wait after a crash.
 */
static bool is_stranded(const struct kw_request *req, const struct kw_order_link_times *link, uint64_t now_us,
                        uint64_t timeout_us) {
    return link->silence_us >= 2 * timeout_us && has_waited(req, now_us, timeout_us);
}

bool kw_order_deadline_is_overdue(const struct kw_request *req, const struct kw_order_link_times *link, uint64_t now_us,
                                  uint64_t timeout_us) {
    if (req->delivery.has_started) return false;
    /* A broadcast that needs only one reply has got it, and has shortened the time of its other parts. */
    if (req->parent && req->parent->group->is_answered) return has_waited(req, now_us, timeout_us);
    if (link->resumed_us && now_us - link->resumed_us < timeout_us) return false;
    if (link->is_blocked)
        return is_past_own_timeout(req, now_us, timeout_us) || is_stranded(req, link, now_us, timeout_us);
    /* The timeout of an upload starts at its last byte. */
    if (req->attempt.is_streamed)
        return req->attempt.link_end != UINT64_MAX && now_us - req->attempt.sent_us >= timeout_us;
    /* A retry gets a grace period, so that its client gets the rejection instead of a timeout. */
    bool is_retry = req->order.retries > 0 || req->order.was_rejected;
    if (is_retry && !has_waited(req, now_us, timeout_us + RETRY_GRACE_US)) return false;
    /* A broadcast, such as INFO, can have a shorter timeout. Repeated rejections do not extend the timeout either. */
    if (req->plan.flags & KW_REQF_ANY_SLOT || req->order.retries > KW_ORDER_MANY_RETRIES)
        return has_waited(req, now_us, timeout_us);
    /* In a pipeline, the node has request-timeout for each reply. */
    return now_us - MAX(req->start_us, link->last_read_us) >= timeout_us;
}

/*
 * A request waits for a slow write, and is then rejected, because the replica is too busy to renew the lease. Its retry
 * can meet the next slow write in the same way. The node responds in time at each attempt, so the waits do not add up.
 */
void kw_order_deadline_discount_stall(struct kw_request *req, uint64_t now_us) {
    if (req->plan.flags & KW_REQF_UNBOUNDED) return; /* kw_blocking_prepare_retry() does the same */
    uint64_t waited_us = now_us - MAX(req->attempt.sent_us, req->start_us);
    if (waited_us >= STALL_US) req->start_us += waited_us;
}
