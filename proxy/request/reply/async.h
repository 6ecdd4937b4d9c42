/*
 * Asynchronous requests, and two ways to complete one with the help of other threads. A visit calls a function on each
 * worker in turn. A job runs on the main thread. Both return to the worker where they began (home), and the request
 * waits in pipeline->queue until then. These functions run on the home worker unless noted.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

struct kw_async_visit {
    void (*visit)(struct kw_worker *worker, void *context);
    /* Runs on the home worker. Writes the reply, or nothing if it completes the request later. */
    void (*finish)(struct kw_worker *worker, void *context, int resp, struct kw_str *out);
    void (*free_context)(void *context);
    void *context; /* owned */
};

/*
 * Set and clear req->is_async; nothing else may. While it is set, the request outlives its client and the worker does
 * not exit. Beginning twice has no further effect.
 */
void kw_async_begin(struct kw_worker *worker, struct kw_request *req);
void kw_async_end(struct kw_worker *worker, struct kw_request *req);

/* Completes an asynchronous request with a copy of `reply`. */
void kw_async_finish(struct kw_worker *worker, struct kw_request *req, const struct kw_str *reply);

/* Withdraws an outdated asynchronous request that has done nothing (see families/replay.h), or frees it if its client
 * is gone.
 */
void kw_async_withdraw(struct kw_worker *worker, struct kw_request *req);

/* Makes `req` asynchronous and starts the visit that completes it. */
void kw_async_visit_start(struct kw_worker *home, struct kw_request *req, const struct kw_async_visit *round);

typedef void kw_async_job_fn(struct kw_server *server, const struct kw_arg *argv, size_t argc, int resp,
                             struct kw_str *out);

struct kw_async_job {
    struct kw_worker *home;
    struct kw_request *req; /* borrowed; only `home` may use it */
    struct kw_arg *argv;    /* owned copy, NUL-terminated; erased at the end because it may have secrets */
    size_t argc;
    int resp;             /* the client's RESP version, 2 or 3 */
    struct kw_str out;    /* owned; the reply */
    kw_async_job_fn *run; /* only for kw_async_job_start() */
    /* Optional. Runs on `home` at the end. It must complete `req`, which otherwise gets `out`. */
    void (*finish)(struct kw_async_job *job);
};

/*
 * Makes `req` asynchronous and calls run(NULL, job) on the main thread, which must lead to one call of
 * kw_async_job_return() or kw_async_job_publish(). Takes ownership of `job`, which is the first member of a zeroed heap
 * object.
 */
void kw_async_job_submit(struct kw_async_job *job, struct kw_worker *home, struct kw_request *req,
                         const struct kw_arg *argv, size_t argc, kw_thread_fn *run);
/* Sends the job home, where it completes its request and is freed. Main thread. */
void kw_async_job_return(struct kw_async_job *job);
/* Does the same once every worker has seen the job's changes, so that they apply to any client's next command. */
void kw_async_job_publish(struct kw_async_job *job);

/* Submits a job that `run` finishes in one call, and publishes it. */
void kw_async_job_start(struct kw_worker *home, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                        kw_async_job_fn *run);

/* ---- Steps */

/*
 * Multi-step commands. Each step is a broadcast to one node, whose merge function reads the reply in group->parts[0]
 * and then completes the command or calls kw_async_steps_continue(). Worker thread only.
 */

/* Must be the first field of the broadcast's context. */
struct kw_async_steps {
    struct kw_request *parent; /* borrowed */
    /* Starts the next step with kw_fan_out_broadcast_more(), or completes the parent. The client is still connected. */
    void (*next)(struct kw_worker *worker, struct kw_request *parent);
};

/* Schedules steps->next, because the caller may be iterating over requests. Returns false, for the merge to return. */
bool kw_async_steps_continue(struct kw_worker *worker, struct kw_request *parent);
