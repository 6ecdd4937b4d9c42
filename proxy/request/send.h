/*
 * Which link a request takes, and when. Order is kept per client and slot: a
 * request is sent only when every earlier one of its client and slot is done or
 * in flight on the same link. Otherwise it is parked, and tried again when one
 * of these completes, when the topology changes, or when its retry time has
 * come.
 */
#ifndef KW_PROXY_REQUEST_SEND_H
#define KW_PROXY_REQUEST_SEND_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_worker;
struct kw_pipeline;
struct kw_request;
struct kw_link;

/*
 * Appends the request to pipeline->active, and sends or parks it. `bytes` is its frame while that lies in the read
 * buffer: it is copied once. NULL: req->frame has it.
 */
void kw_dispatch_new(struct kw_pipeline *pipeline, struct kw_request *req, const char *bytes, size_t len);

/* Parks a request that was refused or lost its link. It is tried again after `delay_us` at the earliest. */
void kw_dispatch_park(struct kw_request *req, uint64_t delay_us);

/* A parked request is being sent: it counts as in flight from here. */
void kw_dispatch_unpark(struct kw_request *req);

/* Takes the request out of pipeline->active; later ones of its slot may go on. */
void kw_dispatch_forget(struct kw_request *req);

/* The client is about to be closed: its pipeline leaves the list of those with parked requests. */
void kw_dispatch_drop(struct kw_pipeline *pipeline);

/* Tries the pipeline's parked requests again, at the end of this loop turn. */
void kw_dispatch_later(struct kw_pipeline *pipeline);
/* The same, whatever their retry times are: what they waited for has come. */
void kw_dispatch_retry_now(struct kw_pipeline *pipeline);
/* The same for all pipelines of the worker. */
void kw_dispatch_retry_all(struct kw_worker *worker);
enum kw_run_passes {
    KW_RUN_NEEDED, /* pipelines that asked for it */
    KW_RUN_DUE,    /* and those whose pause is over */
    KW_RUN_ALL,    /* all: the topology has changed */
};
void kw_dispatch_run_passes(struct kw_worker *worker, enum kw_run_passes which);

/* Answers parked requests that have waited for request-timeout. */
void kw_dispatch_expire(struct kw_worker *worker);

#endif
