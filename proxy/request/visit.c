/* See visit.h. A visit is one message that goes from worker to worker. */
#include "proxy/request/visit.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/request/complete.h"
#include "proxy/request/names.h"
#include "proxy/request/script_count.h"

struct walk {
    struct kw_message message;
    struct kw_visit round;
    struct kw_worker *home;
    struct kw_request *req;
    unsigned next;
};

struct job {
    struct kw_message message;
    struct kw_server *server;
    struct kw_worker *home;
    struct kw_request *req;
    void (*run)(struct kw_server *, const struct kw_arg *, size_t, int, struct kw_str *);
    int resp;
    struct kw_arg *argv; /* own, with their bytes */
    size_t argc;
    struct kw_str out;
};

struct kw_request *kw_request_new_async(struct kw_pipeline *pipeline, const struct kw_command *cmd) {
    struct kw_request *req = kw_request_new(pipeline->worker);
    req->cmd = cmd;
    req->flags |= KW_REQF_LOCAL | KW_REQF_ASYNC;
    req->start_us = kw_worker_now_us(pipeline->worker);
    kw_request_enqueue(pipeline, req);
    return req;
}

void kw_request_finish_async(struct kw_worker *worker, struct kw_request *req, const struct kw_str *reply) {
    worker->async_requests--;
    req->flags &= ~(uint32_t)KW_REQF_ASYNC;
    kw_stats_command(&worker->stats, req->cmd, kw_worker_now_us(worker) - req->start_us, reply->data[0] == '-');
    if (reply->data[0] == '-') kw_stats_error(&worker->stats, reply->data, reply->len);
    kw_request_reply_text(worker, req, reply->data, reply->len);
    if (req->has_call && req->flags & KW_REQF_LOCAL)
        kw_slowlog_consider(worker, req, kw_worker_now_us(worker) - req->start_us);
    if (req->flags & KW_REQF_SCRIPT) kw_script_count(worker, req);
    if (req->space && reply->data[0] == '-') {
        kw_names_map_error(worker, req);
    } else if (req->flags & KW_REQF_NAMES && !kw_names_map_reply(worker, req)) {
        kw_request_reply_error(worker, req, "ERR out of memory");
    }
    kw_request_complete(worker, req);
}

static void walk_home(struct kw_worker *worker, struct kw_message *message) {
    struct walk *walk = KW_CONTAINER_OF(message, struct walk, message);
    struct kw_str out = {0};
    walk->round.finish(worker, walk->round.context, kw_request_resp(walk->req), &out);
    /* Nothing written: other code completes the request. */
    if (out.len) kw_request_finish_async(worker, walk->req, &out);
    kw_str_deinit(&out);
    walk->round.free_context(walk->round.context);
    kw_free(walk);
}

/* Posts the message to the next worker that still runs, or home. That one runs as long as it has such a request. */
static void walk_on(struct walk *walk) {
    struct kw_server *server = walk->home->server;
    while (walk->next < server->worker_count) {
        if (kw_worker_post(&server->workers[walk->next++], &walk->message)) return;
    }
    walk->message.run = walk_home;
    bool posted = kw_worker_post(walk->home, &walk->message);
    KW_ASSERT(posted);
}

static void walk_step(struct kw_worker *worker, struct kw_message *message) {
    struct walk *walk = KW_CONTAINER_OF(message, struct walk, message);
    walk->round.visit(worker, walk->round.context);
    walk_on(walk);
}

void kw_visit_start(struct kw_worker *home, struct kw_request *req, const struct kw_visit *round) {
    struct walk *walk = kw_calloc(1, sizeof(*walk));
    walk->message.run = walk_step;
    walk->round = *round;
    walk->home = home;
    walk->req = req;
    home->async_requests++;
    walk_on(walk);
}

static void job_home(struct kw_worker *worker, struct kw_message *message) {
    struct job *job = KW_CONTAINER_OF(message, struct job, message);
    kw_request_finish_async(worker, job->req, &job->out);
    kw_str_deinit(&job->out);
    for (size_t i = 0; i < job->argc; i++) kw_free((void *)job->argv[i].data);
    kw_free(job->argv);
    kw_free(job);
}

static void job_in_force(void *ctx, bool good) {
    (void)good;
    struct job *job = ctx;
    job->message.run = job_home;
    bool posted = kw_worker_post(job->home, &job->message);
    KW_ASSERT(posted);
}

static void job_run(struct kw_worker *worker, struct kw_message *message) {
    (void)worker;
    struct job *job = KW_CONTAINER_OF(message, struct job, message);
    job->run(job->server, job->argv, job->argc, job->resp, &job->out);
    kw_server_barrier(job->server, NULL, job_in_force, job);
}

void kw_job_start(struct kw_worker *home, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                  void (*run)(struct kw_server *server, const struct kw_arg *argv, size_t argc, int resp,
                              struct kw_str *out)) {
    struct job *job = kw_calloc(1, sizeof(*job));
    job->message.run = job_run;
    home->async_requests++;
    job->server = home->server;
    job->home = home;
    job->req = req;
    job->run = run;
    job->argc = argc;
    job->resp = kw_request_resp(req);
    job->argv = kw_calloc(argc, sizeof(*job->argv));
    for (size_t i = 0; i < argc; i++) {
        job->argv[i] = (struct kw_arg){kw_strndup(argv[i].data, argv[i].len), argv[i].len};
    }
    kw_server_post(home->server, &job->message);
}
