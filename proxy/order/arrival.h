/*
 * The fast path, which sends a new request at once. It only recognizes the cases in which a pass (pass.h) would
 * certainly send the request too. In any other case, it holds the request for the pass at the end of the loop
 * iteration.
 *
 *   follows = kw_order_arrival_add(pipeline, req);
 *   if (kw_order_arrival_is_ready(pipeline, req) && <there is a link> && kw_order_arrival_send(req, module, follows))
 *       <send it>;
 *   else
 *       kw_order_arrival_hold(req);
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/routing.h"

/*
 * Makes a new request active. Returns false if the client has no other active request for its slot. Another client's
 * request can cause a needless true, which is harmless.
 */
bool kw_order_arrival_add(struct kw_pipeline *pipeline, struct kw_request *req);

/* Returns true if no earlier request holds it back, and if those for its slot are on the link that it will get. */
bool kw_order_arrival_is_ready(struct kw_pipeline *pipeline, const struct kw_request *req);

/*
 * Returns true, and marks a ready request as in flight, if a link with this `module` can take it. The caller must then
 * send it, with a tag if it has become a follower (locks.h).
 */
bool kw_order_arrival_send(struct kw_request *req, enum kw_module_state module, bool follows);

/* Parks a new request. req->frame must hold its command. */
void kw_order_arrival_hold(struct kw_request *req);
/* Takes the place of all of these calls for the part of a command that polls, which is not due before `delay_us`. */
void kw_order_arrival_defer(struct kw_pipeline *pipeline, struct kw_request *part, uint64_t delay_us);
