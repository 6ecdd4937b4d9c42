/* What the coordinator needs to know when a step's link is lost: marks, and the risk of repeating. Worker thread only.
 */
#pragma once

#include "proxy/txn/steps/in_flight.h"
#include "proxy/upstream/marks.h"

/* Notes the mark of a step that was just queued on the link, if it needs one. */
void kw_txn_loss_mark_step(struct kw_txn_call *call, const struct kw_link *link, uint64_t mark);

/* Notes a success that no replica has confirmed, so that its loss is reported. `marks` is that of the step's link. */
void kw_txn_loss_note_reply(const struct kw_txn_transfer *transfer, struct kw_marks *marks);

/* Sets the fate of the earlier step that the call asks about, if any. Returns false until the link's node has reported.
 */
bool kw_txn_loss_find_fate(struct kw_txn_transfer *transfer, struct kw_link *link);

/* Returns the risk of repeating the job's commands. Call it on its client's worker, if it has a client. */
enum kw_repeat_risk kw_txn_loss_risk(struct kw_worker *worker, const struct kw_txn_job *job);

/* Asks kw_order_loss_may_resend() about the job's client. Call it on that client's worker. */
bool kw_txn_loss_may_resend(const struct kw_txn_job *job);
