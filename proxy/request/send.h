/*
 * Dispatches requests in order per client and slot. A request is sent only when every earlier one for the same client
 * and slot has completed or is in flight on the same link. Otherwise it is parked until one of them completes, the
 * topology changes, or its retry time arrives.
 */
#pragma once

#include "proxy/request/active_list.h"

/*
 * Appends the request to pipeline->active, and sends or parks it. `bytes` is its frame in the read buffer, which is
 * copied once, or NULL if req->frame holds it.
 */
void kw_request_send(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len);
/* The same function, compiled into its caller. Use it only for the most common commands. */
void kw_request_send_inline(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len);

enum kw_run_passes {
    KW_RUN_NEEDED, /* pipelines that requested a pass */
    KW_RUN_DUE,    /* also those whose backoff has expired */
    KW_RUN_ALL,    /* all pipelines, after a topology change */
};
void kw_request_send_parked(struct kw_worker *worker, enum kw_run_passes which);

/* Fails the parked requests that have exceeded request-timeout. */
void kw_request_send_expire(struct kw_worker *worker);
