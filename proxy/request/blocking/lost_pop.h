/*
 * A blocking pop whose link is lost may have been given an element. It blocks again only if the slot's owner proves
 * that it was not. order/loss.h decides, and module/proxies/lost_pops.h has the node's side. Worker thread only.
 */
#pragma once

#include "proxy/order/outcome.h"
#include "proxy/order/pass.h"

/* Call it before anything else is queued for a blocking pop. Returns 0 or KW_ENOMEM. */
int kw_lost_pop_prepare(struct kw_link *link);

/* Takes the loss of the link after the pop was sent. Returns RESEND, after which it needs a report, or IN_DOUBT. */
enum kw_order_verdict kw_lost_pop_begin(const struct kw_link *link, struct kw_request *req);

/*
 * Asks the link's node about such a parked pop. Returns true if it may be sent. Otherwise, sets *result, because the
 * request is held for the report or has failed.
 */
bool kw_lost_pop_allows_resend(struct kw_link *link, struct kw_request *req, enum kw_order_result *result);

/* Drops the inquiries that no request has used for a while, or all of them after the links have closed. */
void kw_lost_pop_expire(struct kw_worker *worker, bool all);
