/*
 * Decides about a request whose link was lost after it was sent, for KW_VERDICT_INQUIRE. Two things must hold before it
 * is sent again:
 *
 *   - It must not have killed its node. cluster/catalog/repeat_rule.h decides that.
 *   - If it is a write, its first run must be missing from the data of the node that gets it now.
 *
 * Marks prove the second. A numbered mark precedes each batch of writes on a link, and is replicated with them. A node
 * whose last mark of that link is N has no write that followed mark N + 1 (module/marks/marks.h). The writes between N
 * and N + 1 may have survived, and stay in doubt.
 *
 * A request can also lose its link while its reply waits to be confirmed. Its seal has the next mark, so the report
 * usually shows whether that run has survived. If it has, the reply only needs a new confirmation. A read keeps its
 * reply too, because a second run could see a later write of its client.
 *
 * A blocking pop can run long after its mark. A node that knows that the pop has taken nothing leaves that mark out of
 * its report (module/marks/pop_waiters.h).
 *
 * A report holds only for the node that has made it. The request therefore keeps its lost attempt until it completes,
 * and needs a new report after each redirect. If its slot has moved to another shard, that shard knows nothing of the
 * link, so migrations and further failovers need no rules of their own.
 */
#pragma once

#include "cluster/catalog/repeat_rule.h"
#include "proxy/order/outcome.h"

/* What a primary knows about a lost link. */
struct kw_mark_report {
    bool is_known;      /* otherwise, the other fields are 0 */
    bool is_origin;     /* the link was to this very process, which has therefore not died */
    uint64_t last_mark; /* 0 if it has only seen the link's start */
};

/* Returns true if the node lacks a write that followed `mark` on that link, and will never get it. 0 is no mark. */
static inline bool kw_mark_report_lacks(const struct kw_mark_report *report, uint64_t mark) {
    return report->is_known && mark > report->last_mark;
}

/* Returns true if the node has whatever that write has done. */
static inline bool kw_mark_report_includes(const struct kw_mark_report *report, uint64_t mark) {
    return report->is_known && mark > 0 && mark < report->last_mark;
}

/* Returns true for a blocking pop, move or read of a consumer group. */
static inline bool kw_order_loss_is_pop(const struct kw_request *req) {
    return kw_request_is_blocking(req) && !kw_request_is_read(req);
}

/*
 * Takes the loss of a request's link. `link_id` is 0 if that link had no marks. Returns RESEND, FAIL or IN_DOUBT. After
 * RESEND, the caller parks the request with kw_order_retry_after_loss(), and it may still need a report.
 */
enum kw_order_verdict kw_order_loss_begin(struct kw_request *req, uint64_t link_id, enum kw_node_loss loss,
                                          enum kw_repeat_risk risk);

/* Does the same for a request that is REPLICATING, and keeps its reply. Returns RESEND or IN_DOUBT. */
enum kw_order_verdict kw_order_loss_begin_unconfirmed(struct kw_request *req, uint64_t link_id);

/* Returns true if the request must not be sent without a report about the link req->order.loss.link_id. */
static inline bool kw_order_loss_is_pending(const struct kw_request *req) {
    return req->order.loss.link_id != 0;
}

/* Returns true if that report decides whether the request is sent. Most reads only wait for a node that makes one. */
static inline bool kw_order_loss_needs_proof(const struct kw_request *req) {
    return kw_order_loss_is_pending(req) && (req->order.is_suspect || req->order.has_reply || !kw_request_is_read(req));
}

/* Drops the reply that a parked request has kept from a lost link, if any. Call it before the request fails. */
void kw_order_loss_drop_reply(struct kw_request *req);

/*
 * A write that never reached the lost node has no first run, but a client that times out can retry it all the same. The
 * first function notes that a request waits for a node that is down, and the second that a client has closed its
 * connection. The third returns true if such a write must now fail instead of being sent.
 */
void kw_order_loss_note_missing_node(struct kw_request *req);
void kw_order_loss_note_disconnect(struct kw_pipeline *pipeline);
static inline bool kw_order_loss_is_abandoned(const struct kw_request *req) {
    return req->order.is_abandoned && req->order.has_awaited_node && !req->order.is_in_doubt;
}

/* Holds the request of a pass's step while that report is outstanding. */
void kw_order_loss_await_report(struct kw_request *req);

/*
 * Returns true if a write may run again once its first run is known to be lost. It is the one rule for commands and for
 * cross-slot transactions. `was_blocked` is for the pop of a blocked client, which follows a wait of any length.
 */
bool kw_order_loss_may_resend(const struct kw_request *req, bool client_has_left, bool was_blocked);

enum kw_order_loss_decision {
    KW_LOSS_RESEND,
    KW_LOSS_CONFIRM, /* the reply that it has kept is right, once this node's replicas have confirmed their data */
    KW_LOSS_IN_DOUBT,

    /* The request has had no lasting effect, but is not sent again. */
    KW_LOSS_SUSPECT,  /* it may have killed its node */
    KW_LOSS_GAP,      /* it would run without an earlier write of its client */
    KW_LOSS_TOO_LATE, /* its client has left or may have given up, 'resend-writes' is off, or it was an upload */
};

/* Decides about a member whose batch has aborted, after a node that is gone or unreachable may have run it. */
enum kw_order_loss_decision kw_order_loss_decide_batched(struct kw_request *req, bool has_lost_node,
                                                         bool client_has_left);

/* Takes the report of the node that would get the request now. Counts a write that is to be resent. */
enum kw_order_loss_decision kw_order_loss_decide(struct kw_request *req, const struct kw_mark_report *report,
                                                 bool client_has_left);
