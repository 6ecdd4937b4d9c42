/* Holds EXEC as an asynchronous request while the client's watch set (upstream/watch_set.h) watches its keys again. */
#include "proxy/request/watch/watch_renewal.h"

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "base/resp/resp.h"
#include "proxy/core/pipeline.h"
#include "proxy/order/gate.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/watch/watch.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/watch_set.h"

struct renewal {
    struct kw_worker *worker;
    struct kw_request *exec;
};

/* ---- Finding out whether the keys are missing */

/* Returns the WATCH that follows a query on its private link, or NULL if the client no longer waits for it. */
static struct kw_request *request_after_query(const struct kw_link *link) {
    struct kw_request *req = link->head;
    while (req && req->plan.flags & KW_REQF_INTERNAL) req = req->attempt.link_next;
    return req && req->pipeline ? req : NULL;
}

/* A slot that is locked for a migration accepts WATCH but not EXISTS. That watch is about to be lost, so WATCH waits.
 */
static void on_exists(struct kw_link *link, struct kw_request *query KW_UNUSED, const char *text, size_t len) {
    struct kw_request *watch = request_after_query(link);
    if (!watch || kw_starts_with(text, len, ":0")) return;
    bool is_transient = text[0] == '-' && !kw_resp_is_error(text, len, "NOPERM");
    if (is_transient && !kw_watch_set_is_overdue(link->worker, watch->start_us))
        watch->attempt.ok_is_rejection = true;
    else
        watch->pipeline->cold->watched_may_exist = true;
}

static int send_exists(struct kw_link *link, const struct kw_request *watch) {
    static const struct kw_reply_handler handler = {.reply = on_exists};
    struct kw_str frame = {0}, query = {0};
    struct kw_arg first = kw_frame_chunk(&watch->frame), *argv = NULL;
    kw_str_append(&frame, first.data, first.len);
    kw_outq_append_to(&watch->frame.rest, 0, &frame);
    size_t argc = kw_request_parser_next_argv(&(struct kw_arg){frame.data, frame.len}, &argv);
    KW_ASSERT(argc > 1);
    kw_resp_command_start(&query, argc - 1, "EXISTS");
    kw_resp_command_append_args(&query, argv + 1, argc - 1);
    int err = kw_link_send_internal(link, &handler, query.data, query.len);
    kw_free(argv);
    kw_str_deinit(&frame);
    kw_str_deinit(&query);
    return err;
}

int kw_watch_renewal_prepare(struct kw_link *link, struct kw_request *req) {
    struct kw_pipeline_cold *cold = req->pipeline->cold;
    req->attempt.ok_is_rejection = false;
    if (kw_key_locks_expected(link) == KW_MODULE_ABSENT) cold->watched_may_exist = true; /* a renewal needs its log */
    return cold->watched_may_exist || kw_request_is_watched_exec(req) ? 0 : send_exists(link, req);
}

/* ---- Renewing */

static void on_renewed(void *ctx, bool unchanged) {
    const struct renewal renewal = *(struct renewal *)ctx;
    struct kw_request *exec = renewal.exec;
    struct kw_pipeline *pipeline = exec->pipeline;
    kw_free(ctx);
    kw_async_end(renewal.worker, exec);
    if (!pipeline) {
        kw_request_free(renewal.worker, exec);
    } else if (unchanged && !kw_watch_set_is_overdue(renewal.worker, exec->start_us)) {
        kw_watch_narrow(pipeline); /* a transaction in one slot must not depend on cross-slot execution */
        kw_order_retry_plan_again(exec);
    } else {
        kw_watch_release(pipeline);
        kw_watch_reply_nil(renewal.worker, exec);
        if (exec->state == KW_REQ_PARKED) kw_order_queue_remove(exec);
        kw_reply_queue_complete(renewal.worker, exec);
    }
}

void kw_watch_renewal_start(struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    KW_ASSERT(kw_watch_is_open(pipeline) && (req->state == KW_REQ_NEW || req->state == KW_REQ_PARKED));
    struct renewal *renewal = kw_malloc(sizeof(*renewal));
    *renewal = (struct renewal){pipeline->worker, req};
    req->plan.flags |= KW_REQF_STEPS;
    kw_order_gate_apply(req);
    kw_async_begin(pipeline->worker, req);
    kw_watch_set_renew(kw_watch_widen(pipeline), pipeline->cold->watch_since_us, req->start_us, on_renewed, renewal);
}

bool kw_watch_renewal_retry(struct kw_link *link, struct kw_request *req, bool is_reusable) {
    if (!kw_watch_may_renew(req->pipeline)) {
        kw_watch_reply_nil(link->worker, req);
        return false;
    }
    kw_request_clear_reply(link->worker, req);
    req->attempt.has_queue_error = false;
    kw_order_retry_delegate(req);
    kw_watch_lose(link);
    if (is_reusable)
        kw_watch_set_return_link(link, true);
    else if (!kw_link_is_closing(link))
        kw_link_close(link, "no longer needed");
    kw_watch_renewal_start(req);
    return true;
}
