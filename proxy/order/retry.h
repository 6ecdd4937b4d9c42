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

/* Why an attempt has ended with KW_OUTCOME_RETURNED. retry.c has the delay for each. */
enum kw_order_retry_cause {
    KW_RETRY_REPAIRED,  /* the node lacked a script, a function or a fencing token, which the next attempt brings along
                         */
    KW_RETRY_AT_ONCE,   /* it is behind older blocked clients, has a stale cursor, or has found no memory */
    KW_RETRY_ELSEWHERE, /* its stream may have migrated, or it needs no slot and its node is stalled */
    KW_RETRY_INTERRUPTED, /* the proxy has unblocked it, so that its node can be replaced */
    KW_RETRY_CAUSES,
};

/* Parks such a request. The pass fails it instead of resending it if the table of outcomes says so. */
void kw_order_retry_resend(struct kw_request *req, enum kw_order_retry_cause cause);
/* Returns true if a request may be repaired once more. A node can evict a script as fast as the proxy loads it. */
bool kw_order_retry_may_repair(const struct kw_request *req);
/* Returns true for a request in flight that any other node can serve as well, such as COMMAND. */
bool kw_order_retry_may_change_node(const struct kw_request *req);
/* Reports that the node in attempt.target is no primary any more. */
void kw_order_retry_note_replaced_target(struct kw_request *req);

/* Parks a request that has not run, and only keeps its place until a transaction or a new watch takes over. */
void kw_order_retry_delegate(struct kw_request *req);
/* Makes a request that has not run inactive and NEW, for a feature that serves it without a place in the queue. */
void kw_order_retry_deactivate(struct kw_request *req);
/* Withdraws a request that has not run, to be planned again after the earlier ones: see families/replay.h. */
void kw_order_retry_plan_again(struct kw_request *req);

/* Makes the next pass fail a parked request with the error that it has kept. Nothing can undo that. */
void kw_order_retry_give_up(struct kw_request *req);
/* Makes a withdrawn part start like a new one, because it has new keys. */
void kw_order_retry_forget_rejection(struct kw_request *req);

/* For this directory. The second makes the request forget the node of its last redirect. */
void kw_order_retry_count(struct kw_request *req);
void kw_order_retry_route_again(struct kw_request *req);
