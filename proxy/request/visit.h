/*
 * Answers that need other threads. A visit calls a function on each worker's
 * thread, one after the other, and comes back to the worker where it began
 * (home) with what it gathered. A job runs on the main thread. The request
 * waits in pipeline->queue meanwhile.
 */
#ifndef KW_PROXY_REQUEST_VISIT_H
#define KW_PROXY_REQUEST_VISIT_H

#include <stdbool.h>

#include "base/arg.h"
#include "base/str.h"
#include "proxy/core/request.h"

struct kw_server;

struct kw_visit {
    void (*visit)(struct kw_worker *worker, void *context);
    /* At home: writes the reply, in RESP2 or 3; or nothing, when it finishes the request later. */
    void (*finish)(struct kw_worker *worker, void *context, int resp, struct kw_str *out);
    void (*free_context)(void *context);
    void *context; /* own */
};

/* Makes a request in pipeline->queue that is to be completed by kw_request_finish_async. */
struct kw_request *kw_request_new_async(struct kw_pipeline *pipeline, const struct kw_command *cmd);
void kw_request_finish_async(struct kw_worker *worker, struct kw_request *req, const struct kw_str *reply);

/* Starts at once; completes `req` (asynchronous) on `home`. */
void kw_visit_start(struct kw_worker *home, struct kw_request *req, const struct kw_visit *round);

/*
 * Runs `run` on the main thread with a copy of the arguments. Completes `req` on `home` when all workers have heard
 * of what it has changed: whoever reads the reply may turn to another one at once.
 */
void kw_job_start(struct kw_worker *home, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                  void (*run)(struct kw_server *server, const struct kw_arg *argv, size_t argc, int resp,
                              struct kw_str *out));

#endif
