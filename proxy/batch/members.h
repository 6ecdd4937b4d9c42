/* Tells the members of a batch what has become of it. Each of these can close a client. */
#pragma once

#include "proxy/batch/batch.h"

/* Frees the members whose clients are gone. Call it only before the batch starts. */
void kw_batch_members_drop_orphans(struct kw_batch *batch);

/* Lets the members' clients continue after the commit. */
void kw_batch_members_commit(struct kw_batch *batch);
/* Takes the replies of a part that is applied, and completes the members that have no other entries pending. */
void kw_batch_members_deliver(struct kw_batch *batch, const struct kw_batch_part *part);
/* Parks all members of a batch that has aborted. Those that have caused it stay out of the next one. */
void kw_batch_members_return(struct kw_batch *batch);

/* Fails the members that have waited for `timeout_us`. */
void kw_batch_members_expire(struct kw_batch *batch, uint64_t timeout_us);

/* Does one of these for a batch that was away. */
void kw_batch_members_settle(struct kw_batch *batch, const struct kw_batch_guest *guest);

/* Makes the error of this part the one that its command gets, if the part fails. */
void kw_batch_members_blame(struct kw_request *part);
