/*
 * Passes KEYWAY commands to the main thread, which owns the connection to the metadata service, and returns the reply
 * to the worker. A request ID makes each write idempotent, so it can be retried if a metadata node is lost. A write
 * that times out fails with INDOUBT.
 */
#include "proxy/meta/service_call.h"

#include "base/alloc.h"
#include "base/error.h"
#include "base/random.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/sync.h"

static void on_meta_reply(void *ctx, int err, const char *reply, size_t len) {
    struct kw_async_job *job = ctx;
    struct kw_str *out = &job->out;
    bool may_have_run = err == KW_ELINKLOST || err == KW_ETIMEOUT, is_write = kw_arg_equals(job->argv[1], "ID");
    if (!err) {
        kw_str_append(out, reply, len);
    } else if (err == KW_EUNREACHABLE) {
        kw_str_resp_error(out, "ERR No metadata node is reachable. The command did not run. See INFO metadata.");
    } else if (err == KW_ELIMIT) {
        kw_str_resp_error(out, "ERR The request is too large, or too many metadata requests are pending. Send it "
                               "directly to a metadata node.");
    } else if (may_have_run && is_write) {
        kw_str_resp_error(
            out, "INDOUBT The metadata service did not respond in time. The change may or may not have been applied.");
    } else if (may_have_run) {
        kw_str_resp_error(out, "TIMEOUT The metadata service did not respond in time");
    } else {
        kw_str_resp_error(out, "ERR Metadata service request failed: %s", kw_error_text(err));
    }
    kw_async_job_return(job);
}

/* Runs on the main thread. */
static void send_call(struct kw_worker *worker, void *ctx) {
    KW_ASSERT(!worker);
    struct kw_async_job *job = ctx;
    struct kw_meta_client_request request = {
        .resp = job->finish ? 2 : job->resp, .idempotent = true, .fn = on_meta_reply, .ctx = job};
    kw_resp_command_argv(&request.command, job->argv, job->argc);
    int err = kw_meta_client_send(kw_meta_sync_client(job->home->server->meta_sync), &request);
    if (err) on_meta_reply(job, err, NULL, 0);
}

void kw_service_call_keyway(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                            unsigned flags, void (*finish)(struct kw_async_job *job)) {
    KW_ASSERT(worker->server->meta_sync && argc > 1);
    enum { EXTRA_ARGS = 3 }; /* ID, its value, and CHECKED */
    struct kw_arg *args = kw_calloc(argc + EXTRA_ARGS, sizeof(*args));
    char id[KW_REQUEST_ID_TEXT];
    size_t count = 0;
    args[count++] = argv[0];
    if (flags & KW_KEYWAY_WRITE) {
        kw_random_hex(id, sizeof(id));
        args[count++] = kw_arg_of("ID");
        args[count++] = kw_arg_of(id);
    }
    for (size_t i = 1; i < argc; i++) args[count++] = argv[i];
    if (flags & KW_KEYWAY_CHECKED) args[count++] = kw_arg_of("CHECKED");
    struct kw_async_job *job = kw_calloc(1, sizeof(*job));
    job->finish = finish;
    kw_async_job_submit(job, worker, req, args, count, send_call);
    kw_free(args);
}

struct kw_meta_call *kw_service_call_leader(struct kw_meta_client *leader, const struct kw_arg *argv, size_t argc,
                                            unsigned timeout_ms, kw_leader_reply_fn *fn, void *ctx) {
    struct kw_meta_client_call_request request = {
        .argv = argv, .argc = argc, .resp = 2, .timeout_ms = timeout_ms, .fn = fn, .ctx = ctx};
    return kw_meta_client_call(leader, &request);
}
