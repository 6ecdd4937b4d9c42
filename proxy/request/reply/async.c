/* Runs visits, jobs and steps over mailboxes. worker->async_count keeps the home worker running until they return. */
#include "proxy/request/reply/async.h"

#include <string.h>

#include "base/alloc.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/slowlog.h"
#include "proxy/order/retry.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/scripts/script_call.h"

struct walk {
    struct kw_async_visit round;
    struct kw_request *req;
};

void kw_async_begin(struct kw_worker *worker, struct kw_request *req) {
    if (!req->is_async) worker->async_count++;
    req->is_async = true;
}

void kw_async_end(struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->is_async && worker->async_count > 0);
    req->is_async = false;
    worker->async_count--;
}

void kw_async_finish(struct kw_worker *worker, struct kw_request *req, const struct kw_str *reply) {
    kw_async_end(worker, req);
    kw_stats_command(&worker->stats, req->plan.cmd, kw_worker_now_us(worker) - req->start_us, reply->data[0] == '-');
    if (reply->data[0] == '-')
        kw_worker_count_error(worker, req->pipeline, req->plan.cmd, (struct kw_arg){reply->data, reply->len});
    kw_request_reply_text(worker, req, reply->data, reply->len);
    if (req->has_call && req->plan.flags & KW_REQF_LOCAL)
        kw_slowlog_observe(worker, req, kw_worker_now_us(worker) - req->start_us);
    if (req->plan.flags & KW_REQF_SCRIPT) kw_script_call_count(worker, req);
    if (req->plan.ns && reply->data[0] == '-') {
        kw_reply_names_map_error(worker, req);
    } else if (req->plan.flags & KW_REQF_NAMES && !kw_reply_names_map(worker, req)) {
        kw_request_reply_error(worker, req, "ERR out of memory");
    }
    kw_reply_queue_complete(worker, req);
}

void kw_async_withdraw(struct kw_worker *worker, struct kw_request *req) {
    kw_async_end(worker, req);
    if (req->pipeline)
        kw_order_retry_plan_again(req);
    else
        kw_request_free(worker, req);
}

static void finish_walk(struct kw_worker *worker, void *ctx) {
    struct walk *walk = ctx;
    struct kw_str out = {0};
    walk->round.finish(worker, walk->round.context, kw_request_resp(walk->req), &out);
    /* With no output, other code completes the request. */
    if (out.len) kw_async_finish(worker, walk->req, &out);
    kw_str_deinit(&out);
    walk->round.free_context(walk->round.context);
    kw_free(walk);
}

static void walk_step(struct kw_worker *worker, void *ctx) {
    struct walk *walk = ctx;
    walk->round.visit(worker, walk->round.context);
}

void kw_async_visit_start(struct kw_worker *home, struct kw_request *req, const struct kw_async_visit *round) {
    KW_ASSERT(round->visit && round->finish && round->free_context);
    struct walk *walk = kw_malloc(sizeof(*walk));
    *walk = (struct walk){*round, req};
    req->plan.flags |= KW_REQF_LOCAL;
    kw_async_begin(home, req);
    kw_server_walk(home->server, &home->mailbox, walk_step, finish_walk, walk);
}

void kw_async_job_submit(struct kw_async_job *job, struct kw_worker *home, struct kw_request *req,
                         const struct kw_arg *argv, size_t argc, kw_thread_fn *run) {
    KW_ASSERT(!job->home);
    job->home = home;
    job->req = req;
    job->resp = kw_request_resp(req);
    job->argc = argc;
    job->argv = kw_calloc(argc, sizeof(*job->argv));
    for (size_t i = 0; i < argc; i++)
        job->argv[i] = (struct kw_arg){kw_strndup(argv[i].data, argv[i].len), argv[i].len};
    req->plan.flags |= KW_REQF_LOCAL;
    kw_async_begin(home, req);
    kw_mailbox_call(&home->server->mailbox, run, job);
}

static void finish_job(struct kw_worker *worker, void *ctx) {
    struct kw_async_job *job = ctx;
    KW_ASSERT(worker == job->home);
    if (job->finish) {
        job->finish(job);
    } else {
        kw_async_finish(worker, job->req, &job->out);
    }
    kw_str_deinit(&job->out);
    for (size_t i = 0; i < job->argc; i++) {
        explicit_bzero((void *)job->argv[i].data, job->argv[i].len);
        kw_free((void *)job->argv[i].data);
    }
    kw_free(job->argv);
    kw_free(job);
}

void kw_async_job_return(struct kw_async_job *job) {
    bool posted = kw_mailbox_call(&job->home->mailbox, finish_job, job);
    KW_ASSERT(posted);
}

static void on_published(void *job, bool passed KW_UNUSED) {
    kw_async_job_return(job);
}

void kw_async_job_publish(struct kw_async_job *job) {
    kw_server_barrier(job->home->server, NULL, on_published, job);
}

static void run_simple_job(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct kw_async_job *job = ctx;
    job->run(job->home->server, job->argv, job->argc, job->resp, &job->out);
    kw_async_job_publish(job);
}

void kw_async_job_start(struct kw_worker *home, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                        kw_async_job_fn *run) {
    struct kw_async_job *job = kw_calloc(1, sizeof(*job));
    job->run = run;
    kw_async_job_submit(job, home, req, argv, argc, run_simple_job);
}

/* ---- Steps */

/* Keeps the parent alive as an asynchronous request, and starts the next step through the worker's own mailbox. */

static void run_next_step(struct kw_worker *worker, void *ctx) {
    struct kw_async_steps *steps = ctx;
    struct kw_request *parent = steps->parent;
    kw_async_end(worker, parent);
    if (parent->pipeline) {
        steps->next(worker, parent);
    } else {
        kw_request_free(worker, parent);
    }
}

bool kw_async_steps_continue(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_async_steps *steps = parent->group->context;
    steps->parent = parent;
    kw_async_begin(worker, parent);
    bool posted = kw_mailbox_call(&worker->mailbox, run_next_step, steps);
    KW_ASSERT(posted); /* a worker never exits with asynchronous requests pending */
    return false;
}
