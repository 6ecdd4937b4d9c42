/* Fails the requests that have waited too long (order/deadline.h), with an error that names the cause. Worker thread
 * only. */
#pragma once

#include "proxy/core/request.h"
#include "proxy/order/pass.h"

/* Fails an active request that is on no link. */
void kw_request_expiry_fail(struct kw_worker *worker, struct kw_request *req);
/* Only sets the error that the previous function would give it. */
void kw_request_expiry_explain(struct kw_worker *worker, struct kw_request *req);

/* Holds a parked request that got no link, or fails it if that is because of the node's connection limits. */
enum kw_order_result kw_request_expiry_await_link(struct kw_worker *worker, struct kw_request *req);

/* Returns true if the client's new request for `link`, which may be NULL, has already waited too long in its socket. */
bool kw_request_expiry_in_backlog(const struct kw_request *req, const struct kw_link *link);

/* Check the parked requests, and those on a link. Call them about ten times per second. */
void kw_request_expiry_check_parked(struct kw_worker *worker);
void kw_request_expiry_check_link(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);

/*
 * Returns true if a request whose clock has just resumed (order/deadline.h) must fail at once, because its node is
 * dead. Otherwise, each command of a strict pipeline would wait for request-timeout in turn. `link` is its route, or
 * NULL.
 */
bool kw_request_expiry_in_queue(const struct kw_request *req, const struct kw_link *link);
