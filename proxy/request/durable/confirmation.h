/*
 * Holds the reply to a durable write or a checked read (durable.h) in the state REPLICATING, until it is confirmed (see
 * upstream/link_seals.h). If that fails, a write gets INDOUBT, and a read TIMEOUT. Worker thread only.
 */
#pragma once

#include "proxy/upstream/link_seals.h"

/*
 * Returns true if the node's reply to a sealed request must wait. That includes most errors: BUSYGROUP reveals an
 * earlier write, and a script can fail after it has written. Only rejections are independent of the data.
 */
bool kw_request_confirmation_is_needed(const struct kw_link *link, const struct kw_request *req);
/* Holds the node's reply. The request stays active. */
void kw_request_confirmation_await(struct kw_link *link, struct kw_request *req);
/* Does the same for a parked request with KW_LOSS_CONFIRM, on the link that has brought the report. */
void kw_request_confirmation_resume(struct kw_link *link, struct kw_request *req);
/* Is kw_link_user.confirmed. After a lost link, it parks a request that marks can settle (order/loss.h). */
void kw_request_confirmation_finish(struct kw_link *link, struct kw_request *req, const struct kw_seal_doubt *doubt);
/* Call it before such a request loses its client. Its link frees it later. */
void kw_request_confirmation_abandon(struct kw_worker *worker, const struct kw_request *req);

/*
 * Makes a request that has got an ASK on this link wait until that is confirmed too. The key may be missing here
 * because of a deletion or a migration that the replicas lack. After a failover, its old value would be back.
 */
void kw_request_confirmation_await_ask(struct kw_link *link, struct kw_request *req);
