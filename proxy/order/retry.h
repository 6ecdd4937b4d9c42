/*
 * What all retries share, and the last defense of the order. A rejected request is not resent while a later one for its
 * slot is in flight. If that one has run on the same key, resending the rejected one would reverse the two, so it
 * fails.
 */
#pragma once

#include "proxy/core/request.h"

/* After this many retries, the delays grow, and a retry no longer extends the timeout. */
enum { KW_ORDER_MANY_RETRIES = 16 };

/* Reports the final reply to a request. Call it before the request leaves the queue. */
void kw_order_retry_note_reply(struct kw_request *req);

/* Parks a request whose link was lost, for KW_VERDICT_RESEND. `was_sent` means that the node may have run it. */
void kw_order_retry_after_loss(struct kw_request *req, bool was_sent);
/* Counts a retry and parks the request, after a rejection that the caller has remedied, such as NOSCRIPT. */
void kw_order_retry_after_repair(struct kw_request *req);
/* Makes the next pass fail a parked request with the error that it has kept. Nothing can undo that. */
void kw_order_retry_give_up(struct kw_request *req);
/* Makes a withdrawn part start like a new one, because it has new keys. */
void kw_order_retry_forget_rejection(struct kw_request *req);

/* For this directory. The second makes the request forget the node of its last redirect. */
void kw_order_retry_count(struct kw_request *req);
void kw_order_retry_route_again(struct kw_request *req);
