/*
 * A pass walks a client's queue from its oldest request, and decides about each parked one. A worker runs one pass at a
 * time. `enum kw_order_hold` lists the reasons for which it holds a request.
 *
 *   kw_order_pass_begin(&pass, pipeline);
 *   while (kw_order_pass_next(&pass, &step)) kw_order_pass_report(&pass, &step, <carry out the step>);
 */
#pragma once

#include "proxy/core/request.h"
#include "proxy/core/routing.h"

enum kw_order_action {
    KW_ORDER_SEND,  /* route the request, and ask kw_order_pass_accept_link() unless it needs a private link */
    KW_ORDER_START, /* it is a cross-slot transaction, which may be able to start: see txn.h */
    KW_ORDER_BATCH, /* add the requests up to `last` to a batch, or none of them: see batch.h */
    KW_ORDER_FAIL,  /* complete it with the error that it has kept */
};

struct kw_order_step {
    enum kw_order_action action;
    struct kw_request *req;
    struct kw_request *last;           /* for BATCH: the last part of a split command, or else `req` */
    const struct kw_request *previous; /* for BATCH: the client's latest member, or NULL */
    struct kw_link *link;              /* for SEND: that of the slot's earlier requests, or NULL if there are none */
    bool has_waited;                   /* its clock was stopped until this pass: see deadline.h */
};

/* What has become of a step's request. */
enum kw_order_result {
    KW_ORDER_SENT,      /* or started, or added */
    KW_ORDER_HELD,      /* it is still parked */
    KW_ORDER_COMPLETED, /* it has left the queue, and may have been freed */
};

/* The fields are private to pass.c. */
struct kw_order_pass {
    struct kw_pipeline *pipeline;
    struct kw_request *next;
    uint64_t now_us;
    uint64_t due_us;       /* the earliest retry time of a request that nothing else holds */
    uint32_t awaiting_txn; /* transactions, and the parked requests that they hold back */
    bool has_sent;
    bool has_ended;
};

/* Returns true if the client needs a pass. Set `is_periodic` for a call from the retry timer. */
bool kw_order_pass_is_due(struct kw_pipeline *pipeline, bool is_periodic);

void kw_order_pass_begin(struct kw_order_pass *pass, struct kw_pipeline *pipeline);
/* Returns false at the end of the pass, after scheduling the next one. Withdraws outdated requests on its way. */
bool kw_order_pass_next(struct kw_order_pass *pass, struct kw_order_step *step);
void kw_order_pass_report(struct kw_order_pass *pass, const struct kw_order_step *step, enum kw_order_result result);

/*
 * Returns true if the step's request may be sent on `link`, which has this `module`. It then goes in a bundle
 * (bundle.h) or alone, and with a tag if it has become a follower (locks.h).
 */
bool kw_order_pass_accept_link(const struct kw_order_step *step, const struct kw_link *link,
                               enum kw_module_state module);
/* Makes a request for which there is no link wait before the next try. */
void kw_order_pass_await_link(struct kw_request *req);
