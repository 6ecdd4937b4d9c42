/*
 * Passes KEYWAY commands to the main thread, which owns the connection to the metadata service, and returns the reply
 * to the worker. A request ID makes each write idempotent, so it can be retried if a metadata node is lost. A write
 * that times out fails with INDOUBT.
 */
#include "proxy/meta/call.h"

#include "base/alloc.h"
#include "base/error.h"
#include "base/random.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/sync.h"

enum { EXTRA_ARGS = 3 }; /* ID, its value, and CHECKED */

struct meta_call {
    struct kw_job job;
    bool changes;
};

static void put_error(struct kw_str *out, int err, bool changes) {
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

static void on_meta_reply(void *ctx, int err, const char *reply, size_t len) {
    struct meta_call *meta_call = ctx;
    if (err) {
        put_error(&meta_call->job.out, err, meta_call->changes);
    } else {
        kw_str_append(&meta_call->job.out, reply, len);
    }
    kw_job_return(&meta_call->job);
}

/* Runs on the main thread. */
static void send_call(struct kw_worker *worker, void *ctx) {
    KW_ASSERT(!worker);
    struct meta_call *meta_call = ctx;
    const struct kw_job *job = &meta_call->job;
    struct kw_meta_client_request request = {
        .resp = job->finish ? 2 : job->resp, .idempotent = true, .fn = on_meta_reply, .ctx = meta_call};
    kw_resp_command_argv(&request.command, job->argv, job->argc);
    int err = kw_meta_client_send(kw_meta_sync_client(job->home->server->meta_sync), &request);
    if (err) on_meta_reply(meta_call, err, NULL, 0);
}

/* Sends the command, with a request ID after KEYWAY if it is a write. */
static void submit(struct meta_call *meta_call, struct kw_worker *worker, struct kw_request *req,
                   const struct kw_arg *argv, size_t argc, bool checked) {
    KW_ASSERT(worker->server->meta_sync);
    struct kw_arg *args = kw_calloc(argc + EXTRA_ARGS, sizeof(*args));
    char id[KW_REQUEST_ID_TEXT];
    size_t count = 0;
    args[count++] = argv[0];
    if (meta_call->changes) {
        kw_random_hex(id, sizeof(id));
        args[count++] = (struct kw_arg){"ID", 2};
        args[count++] = (struct kw_arg){id, sizeof(id) - 1};
    }
    for (size_t i = 1; i < argc; i++) args[count++] = argv[i];
    if (checked) args[count++] = (struct kw_arg){"CHECKED", 7};
    kw_job_submit(&meta_call->job, worker, req, args, count, send_call);
    kw_free(args);
}

void kw_keyway_forward(struct kw_command_call *call, bool changes, bool checked) {
    struct meta_call *meta_call = kw_calloc(1, sizeof(*meta_call));
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    meta_call->changes = changes;
    submit(meta_call, call->session->worker, req, call->argv, call->argc, checked);
}

void kw_keyway_write(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                     void (*finish)(struct kw_job *job)) {
    KW_ASSERT(finish);
    struct meta_call *meta_call = kw_malloc(sizeof(*meta_call));
    *meta_call = (struct meta_call){{.finish = finish}, .changes = true};
    submit(meta_call, worker, req, argv, argc, false);
}

struct kw_meta_call *kw_leader_query(struct kw_meta_client *leader, const struct kw_arg *argv, size_t argc,
                                     unsigned timeout_ms, kw_leader_reply_fn *fn, void *ctx) {
    struct kw_leader_request request = {
        .argv = argv, .argc = argc, .resp = 2, .timeout_ms = timeout_ms, .fn = fn, .ctx = ctx};
    return kw_leader_send(leader, &request);
}
