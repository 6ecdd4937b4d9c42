/*
 * Forwarded requests and the key locks of cross-slot transactions. A node rejects a command on a locked key, and the
 * proxy retries it until `request-timeout`. docs/decisions/0001-order.md explains how pipelines stay in order.
 *
 * A follower is a request that is sent while an earlier one of the same client and slot is outstanding.
 *
 * Call these functions on the worker's thread.
 */
#pragma once

#include "proxy/core/request.h"

#define KW_STILL_MIGRATING "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The command did not run."

/* Returns true if this active request needs protection from a lock that would reorder its pipeline. */
bool kw_lock_retry_may_reorder(const struct kw_link *link, const struct kw_request *req);

/* Returns true if a follower can be sent now. Otherwise it must wait for the requests before it. */
bool kw_lock_retry_may_follow(const struct kw_link *link, const struct kw_request *req);

/* Like kw_link_send(), but adds what the node's module needs. `follows` requires kw_lock_retry_may_follow(). */
int kw_lock_retry_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len, bool follows);

/* Queues a reservation of the request's slot if the request is starving. Returns 0 or KW_ENOMEM. */
int kw_lock_retry_reserve(struct kw_link *link, const struct kw_request *req);

/* Returns true if a blocking command must wait until older clients have blocked again. */
bool kw_lock_retry_waits_for_older(struct kw_worker *worker, struct kw_request *req);

/* Returns true if this error reply means that a lock rejected or evicted the request. */
bool kw_lock_retry_applies(const struct kw_link *link, const struct kw_request *req, const char *text, size_t len);

/*
 * Handles a request that a lock kept from running, and that has been taken off the connection. `text` is the error,
 * if there was one. Returns true if the request will be retried. Otherwise req->reply is its final reply.
 */
bool kw_lock_retry_schedule(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Records that a parked transaction has locks in the slot. For a second, all workers then stop waiting for them. */
void kw_lock_retry_note_parked(struct kw_worker *worker, unsigned slot);
/* Returns the number of such slots. `now_us` is from kw_clock_us(). Thread-safe. */
unsigned kw_lock_retry_count_parked(uint64_t now_us);

/* Returns true if the node has just rejected something, so that a request that timed out was waiting for a lock. */
bool kw_lock_retry_is_recent(const struct kw_node *node);
/* Sets the reply of a request that the node has rejected until `request-timeout`. It names the cause. */
void kw_lock_retry_reply_timeout(const struct kw_node *node, struct kw_request *req);
