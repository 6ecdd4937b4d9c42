/* Runs the commands that the proxy handles itself. */
#include "proxy/dispatch/dispatch.h"

#include "base/clock.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/stats.h"
#include "proxy/core/worker.h"

void kw_dispatch_local_run(const struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    struct kw_worker *worker = session->worker;
    struct kw_str out = worker->scratch;
    worker->scratch = (struct kw_str){0};
    kw_str_clear(&out);
    const struct kw_serving *serving = cmd->serving;
    KW_ASSERT(kw_features.handlers[serving->handler]); /* a container command has no handler and never runs */
    int resp = kw_session_resp(session);
    struct kw_command_call local = {session, cmd, call->argv, call->argc, resp, &out, call->durability};
    const struct kw_request *previous = session->pipeline.queue_tail;
    /* These commands take microseconds, so reading the clock is worthwhile only for a low threshold. */
    bool timed = (uint64_t)kw_server_limits(worker->server)->slowlog_slower_us < 1000;
    uint64_t start_us = timed ? kw_clock_us() : 0;
    kw_features.handlers[serving->handler](&local);
    if (!out.len) {
        kw_slowlog_attach_call(&session->pipeline, previous, call->argv, call->argc);
    } else {
        bool failed = out.data[0] == '-';
        uint64_t total_us = timed ? kw_clock_us() - start_us : 0;
        if (timed) kw_slowlog_observe_call(&session->pipeline, cmd, call->argv, call->argc, total_us, failed);
        kw_stats_command(&worker->stats, cmd, 0, failed);
        if (failed) kw_worker_count_error(worker, &session->pipeline, cmd, (struct kw_arg){out.data, out.len});
        kw_handler_send_reply(session, &out);
    }
    kw_str_deinit(&worker->scratch);
    if (out.cap > 64 * 1024) kw_str_deinit(&out);
    worker->scratch = out;
}
