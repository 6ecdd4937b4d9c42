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
bool kw_unblock_adopt_abandoned(struct kw_link *link, struct kw_request *req);

/* Does the same for a timed-out request, through the `placeholder` that took its place on the link (see
 * link_events.c). */
bool kw_unblock_replace_abandoned(struct kw_link *link, struct kw_request *placeholder, const struct kw_request *req);

/*
 * Sends CLIENT UNBLOCK on another link to cancel the command that blocks this one. Repeat it until the command returns.
 * With `error`, the reply is -UNBLOCKED, which cannot be mistaken for a timeout.
 */
void kw_unblock_link(struct kw_link *link, bool error);

/*
 * Unblocks a request that is in flight, without its client noticing. If it has no result, it is parked briefly and then
 * resent. Repeat it until the request leaves the node.
 */
void kw_unblock_silently(struct kw_request *req);

/*
 * Unblocks a request and its parts. Returns false if none is in flight or has a reply that awaits confirmation, in
 * which case nothing can be popped.
 */
bool kw_unblock_all(const struct kw_request *req);

/* Returns true if the request pops elements that can be requeued. */
bool kw_unblock_can_requeue(const struct kw_request *req);

/* Handles the reply to an abandoned request by requeuing what it popped. The caller still owns the request. */
void kw_unblock_on_reply(struct kw_link *link, struct kw_request *req);

/* Logs that an abandoned request's link, and possibly an element, was lost. The caller still owns the request. */
void kw_unblock_on_lost(struct kw_link *link, const struct kw_request *req, const char *why);
