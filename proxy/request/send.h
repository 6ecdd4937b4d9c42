/*
 * Which link a request takes, and when. Order is kept per client and slot: a
 * request is sent only when every earlier one of its client and slot is done or
 * in flight on the same link. Otherwise it is parked, and tried again when one
 * of these completes, when the topology changes, or when its retry time has
 * come.
 */
#ifndef KW_PROXY_REQUEST_SEND_H
#define KW_PROXY_REQUEST_SEND_H

#include "proxy/request/active.h"

/*
 * Appends the request to pipeline->active, and sends or parks it. `bytes` is its frame while that lies in the read
 * buffer: it is copied once. NULL: req->frame has it.
 */
void kw_dispatch_new(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len);

enum kw_run_passes {
    KW_RUN_NEEDED, /* pipelines that asked for it */
    KW_RUN_DUE,    /* and those whose pause is over */
    KW_RUN_ALL,    /* all: the topology has changed */
};
void kw_dispatch_run_passes(struct kw_worker *worker, enum kw_run_passes which);

/* Answers parked requests that have waited for request-timeout. */
void kw_dispatch_expire(struct kw_worker *worker);

#endif
