/*
 * Resends a request that the server has rejected because it cannot serve the slot now. The server's rejections have no
 * tags, so a later request can overtake such a request (retry.h). Two rules make that rare: multi-key commands hold
 * back later requests (bundle.h), and a slot that is known to be migrating has only one request in flight.
 */
#pragma once

#include "proxy/core/request.h"

#define KW_STILL_MIGRATING "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The command did not run."

enum kw_order_redirect_kind {
    KW_REDIRECT_MOVED,       /* another node owns the slot */
    KW_REDIRECT_ASK,         /* the slot is migrating, and the keys are on its target */
    KW_REDIRECT_SPLIT,       /* the slot is migrating, and the keys are on both nodes */
    KW_REDIRECT_UNAVAILABLE, /* the node is loading, has no lease or has lost its role */
    KW_REDIRECT_BUSY,        /* the node is running a long script */
};

struct kw_order_redirect {
    enum kw_order_redirect_kind kind;
    unsigned delay_ms;  /* 0: the shortest */
    struct kw_node *to; /* borrowed; the caller sets it to the node of a MOVED or an ASK, if the proxy knows that */
};

/* Returns true, and fills in `redirect`, if the error that starts with `text` is such a rejection. */
bool kw_order_redirect_parse(const char *text, size_t len, struct kw_order_redirect *redirect);

/* Parks the request for its retry. req->reply must hold the error. For MOVED, the caller corrects the routes. */
void kw_order_redirect_resend(struct kw_request *req, const struct kw_order_redirect *redirect);

/*
 * The first keeps a request from following the ASK that it has just got. `waiter` is an internal request whose context
 * is `req` until that is freed. The second ends the wait. Without a confirmation, the slot's owner is asked again.
 */
void kw_order_redirect_await_ask(struct kw_request *req, struct kw_request *waiter);
void kw_order_redirect_end_ask(struct kw_request *req, bool is_confirmed);

/* Makes req->reply the error for a client whose request has got this rejection, and cannot be resent. */
void kw_order_redirect_keep_error(struct kw_request *req, const char *text, size_t len);
