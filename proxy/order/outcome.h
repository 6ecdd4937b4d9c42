/* Decides what follows an attempt that has not produced the client's reply. outcome.c has the table. */
#pragma once

#include "proxy/core/request.h"

enum kw_order_outcome {
    KW_OUTCOME_LOCKED,     /* the node's module has rejected it: see locks.h */
    KW_OUTCOME_REDIRECTED, /* the server has rejected it, because it cannot serve the slot now: see redirect.h */
    KW_OUTCOME_RETURNED,   /* it has not run, for a cause that the proxy removes: see retry.h */
    KW_OUTCOME_UNSENT,     /* the link was lost before all of it was written */
    KW_OUTCOME_LOST,       /* the link was lost after that */
    KW_OUTCOME_TIMED_OUT,  /* its reply is overdue, and the node has it or can still get it */
    KW_OUTCOME_EXPIRED, /* its time is up while it is parked, or on a private link that is closed before it is sent */
    KW_OUTCOME_COUNT,
};

enum kw_order_verdict {
    KW_VERDICT_RESEND,      /* park it, through locks.h, redirect.h or retry.h */
    KW_VERDICT_INQUIRE,     /* it depends on how the node was lost, and on what has survived: see loss.h */
    KW_VERDICT_RENEW_WATCH, /* resend it if its watches can be renewed, or reply nil: see request/watch/watch_renewal.h
                             */
    KW_VERDICT_TAKE_BACK,   /* the node returns the streamed command, which is then resent as a buffered one */
    KW_VERDICT_FAIL,        /* it has changed nothing, and gets the kept rejection, TRYAGAIN, TIMEOUT or CLUSTERDOWN */
    KW_VERDICT_IN_DOUBT,    /* fail it with INDOUBT */
};

/* Changes nothing. No part of the request's reply may have reached the client. */
enum kw_order_verdict kw_order_outcome_judge(const struct kw_request *req, enum kw_order_outcome outcome);
