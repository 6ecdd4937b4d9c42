/*
 * Handles the requests that the key lock of a cross-slot transaction has rejected. order/locks.h decides when they are
 * resent. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Returns true if this error reply means that a lock rejected or evicted the request. */
bool kw_lock_retry_applies(const struct kw_link *link, const struct kw_request *req, const char *text, size_t len);

/*
 * Handles a request that a lock kept from running, and that has been taken off the connection. `text` is the error,
 * if there was one. Returns true if the request will be retried. Otherwise req->reply is its final reply.
 */
bool kw_lock_retry_schedule(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Returns true if a blocking command must wait until older clients have blocked again. */
bool kw_lock_retry_waits_for_older(struct kw_worker *worker, struct kw_request *req);

/* Returns true if the node has just rejected something, so that a request that timed out was waiting for a lock. */
bool kw_lock_retry_is_recent(const struct kw_node *node);
/* Sets the reply of a request that the node has rejected until `request-timeout`. It names the cause. */
void kw_lock_retry_reply_timeout(const struct kw_node *node, struct kw_request *req);
/* Sets the reply of a request for which kw_order_locks_is_futile() is true. */
void kw_lock_retry_reply_parked(struct kw_worker *worker, struct kw_request *req);
