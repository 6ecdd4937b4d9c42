/*
 * Holds the reply to a durable write (durable.h) in the state REPLICATING, until a round confirms it (see
 * upstream/replica_acks.h). If too few replicas confirm in time, the reply becomes INDOUBT. Worker thread only.
 */
#pragma once

#include "proxy/upstream/replica_acks.h"

/*
 * Returns true if the node's reply to a durable write must wait for the replicas. That includes most errors: BUSYGROUP
 * reveals an earlier write, and a script can fail after it has written. Only rejections are independent of the data.
 */
bool kw_request_confirmation_is_needed(const struct kw_link *link, const struct kw_request *req);
/* Holds the node's reply until the replicas confirm. The request stays active. */
void kw_request_confirmation_await(struct kw_link *link, struct kw_request *req);
/* Does the same for a parked write with KW_LOSS_CONFIRM. Returns 0, or KW_ENOMEM and leaves it parked. */
int kw_request_confirmation_resume(struct kw_link *link, struct kw_request *req);
/* Completes the writes that the round has confirmed, and fails those that are out of time. */
void kw_request_confirmation_finish(struct kw_link *link, const struct kw_replica_acks_result *result);
/* Parks the unconfirmed writes of a lost link that marks can settle (order/loss.h). The others get -INDOUBT. */
void kw_request_confirmation_on_lost(struct kw_link *link, const char *why);
/* Stops waiting because the client has disconnected. The caller still owns the request. */
void kw_request_confirmation_release(struct kw_worker *worker, struct kw_request *req);
