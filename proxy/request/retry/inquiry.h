/* Asks a node about a parked request whose link was lost, and carries out what order/loss.h decides. Worker thread
 * only. */
#pragma once

#include "proxy/order/loss.h"
#include "proxy/order/pass.h"

/* The errors for a request that is not repeated after its link was lost. */
#define KW_INQUIRY_IN_DOUBT "INDOUBT The node was lost after the command was sent. The command may or may not have run."
#define KW_INQUIRY_SUSPECT                                                                                             \
    "TRYAGAIN The node was lost, and the command has not been repeated, because it may have caused the failure. "      \
    "Nothing was changed."

/*
 * Returns true if the request may be sent on the link now. Otherwise, holds it, fails it or has it confirmed, and sets
 * `*result` for the pass. The request must have kw_order_loss_is_pending().
 */
bool kw_inquiry_allows_resend(struct kw_link *link, struct kw_request *req, enum kw_order_result *result);

/* Sets the reply of a request that is not sent again. */
void kw_inquiry_reply_error(struct kw_worker *worker, struct kw_request *req, enum kw_order_loss_decision decision);
