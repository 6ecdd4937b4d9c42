/*
 * Handles blocking commands such as BLPOP whose client has disconnected. The command is canceled on the node. If the
 * node has already popped an element, the element is requeued at its original position.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * Takes over a closing client's request on a private link, and closes the link later. If it returns false, the caller
 * must close the link.
 */
bool kw_abandoned_adopt(struct kw_link *link, struct kw_request *req);

/* Does the same for a timed-out request, through the `placeholder` that took its place on the link (see
 * replies_and_lost_links.c). */
bool kw_abandoned_replace(struct kw_link *link, struct kw_request *placeholder, const struct kw_request *req);

/*
 * Sends CLIENT UNBLOCK on another link to cancel the command that blocks this one. Repeat it until the command returns.
 * With `error`, the reply is -UNBLOCKED, which cannot be mistaken for a timeout.
 */
void kw_unblock(struct kw_link *link, bool error);

/*
 * Unblocks a request that is in flight, without its client noticing. If it has no result, it is parked briefly and then
 * resent. Repeat it until the request leaves the node.
 */
void kw_interrupt(struct kw_request *req);

/* Unblocks a request and its parts. Returns false if none is in flight, in which case nothing can be popped. */
bool kw_unblock_all(const struct kw_request *req);

/* Returns true if the request pops elements that can be requeued. */
bool kw_abandoned_can_requeue(const struct kw_request *req);

/* Handles the reply to an abandoned request by requeuing what it popped. The caller still owns the request. */
void kw_abandoned_on_reply(struct kw_link *link, struct kw_request *req);

/* Logs that an abandoned request's link, and possibly an element, was lost. The caller still owns the request. */
void kw_abandoned_lost(struct kw_link *link, const struct kw_request *req, const char *why);

/* ---- undelivered_pops.c */

/*
 * Requeues the elements in req->reply. `ns` is the namespace of its key if that has the client's name by now, and
 * otherwise 0. The caller still owns the request.
 */
void kw_abandoned_requeue(struct kw_worker *worker, const struct kw_request *req, unsigned ns);

/* Retries the rejected commands. Call it about ten times per second. */
void kw_requeue_tick(struct kw_worker *worker);
/* Logs and drops the pending elements at shutdown. */
void kw_requeue_abort_all(struct kw_worker *worker);

/* Resends the commands whose backoff after a lock rejection has expired. Returns true if any are still waiting. */
bool kw_requeue_retry(struct kw_worker *worker);
