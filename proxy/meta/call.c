/*
 * See call.h. A request goes to the main thread, which has the connection to the service, and returns with the reply.
 * Meanwhile, it waits in its session's queue. A write has a request ID, so the metadata client may repeat it when a
 * metadata node is lost: the service applies it only once.
 */
#include "proxy/meta/call.h"

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/random.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/follow.h"
#include "proxy/request/visit.h"

enum { EXTRA_ARGS = 3 }; /* ID, its value, and CHECKED */

struct question {
    struct kw_job job;
    bool changes;
    kw_keyway_reply_fn *on_reply; /* NULL: the client gets the reply */
    void *ctx;
};

static void put_error(struct kw_str *out, int err, bool changes) {
    kw_str_clear(out);
    switch (err) {
    case KW_EUNREACHABLE:
        kw_str_resp_error(out, "ERR No metadata node is reachable. The command did not run. See INFO metadata.");
        break;
    case KW_ELIMIT:
        kw_str_resp_error(out, "ERR The request is too large, or too many metadata requests are pending. Send it "
                               "directly to a metadata node.");
        break;
    case KW_ELINKLOST:
    case KW_ETIMEOUT:
        if (changes) {
            kw_str_resp_error(
                out,
                "INDOUBT The metadata service did not respond in time. The change may or may not have been applied.");
        } else {
            kw_str_resp_error(out, "TIMEOUT The metadata service did not respond in time");
        }
        break;
    default: kw_str_resp_error(out, "ERR Metadata service request failed: %s", kw_error_text(err)); break;
    }
}

static void on_answer(void *ctx, int err, const char *reply, size_t len) {
    struct question *question = ctx;
    if (err) {
        put_error(&question->job.out, err, question->changes);
    } else {
        kw_str_append(&question->job.out, reply, len);
    }
    kw_job_return(&question->job);
}

/* Runs on the main thread. */
static void question_ask(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct question *question = ctx;
    const struct kw_job *job = &question->job;
    struct kw_meta_client_ask ask = {
        .resp = question->on_reply ? 2 : job->resp, .repeatable = true, .fn = on_answer, .ctx = question};
    kw_resp_command_argv(&ask.command, job->argv, job->argc);
    int err = kw_meta_client_ask(kw_follow_client(job->home->server->follow), &ask);
    if (err) on_answer(question, err, NULL, 0);
}

/* Sends the command, with a request ID after KEYWAY if it is a write. */
static void submit(struct question *question, struct kw_worker *worker, struct kw_request *req,
                   const struct kw_arg *argv, size_t argc, bool checked) {
    struct kw_arg *args = kw_calloc(argc + EXTRA_ARGS, sizeof(*args));
    char id[KW_REQUEST_ID_TEXT];
    size_t count = 0;
    args[count++] = argv[0];
    if (question->changes) {
        kw_random_hex(id, sizeof(id));
        args[count++] = (struct kw_arg){"ID", 2};
        args[count++] = (struct kw_arg){id, sizeof(id) - 1};
    }
    for (size_t i = 1; i < argc; i++) args[count++] = argv[i];
    if (checked) args[count++] = (struct kw_arg){"CHECKED", 7};
    kw_job_submit(&question->job, worker, req, args, count, question_ask);
    kw_free(args);
}

void kw_keyway_forward(struct kw_command_call *call, bool changes, bool checked) {
    struct question *question = kw_calloc(1, sizeof(*question));
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    question->changes = changes;
    submit(question, call->session->worker, req, call->argv, call->argc, checked);
}

static void pass_reply(struct kw_job *job) {
    struct question *question = KW_CONTAINER_OF(job, struct question, job);
    question->on_reply(job->home, job->req, &job->out, question->ctx);
}

void kw_keyway_write(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                     kw_keyway_reply_fn *on_reply, void *ctx) {
    struct question *question = kw_malloc(sizeof(*question));
    *question = (struct question){{.finish = pass_reply}, true, on_reply, ctx};
    submit(question, worker, req, argv, argc, false);
}
