/* Manages a worker's clock, and its reusable read and argument buffers. */
#include "proxy/core/worker.h"

#include "base/alloc.h"
#include "proxy/core/request.h"

enum { READ_CHUNK = 64 * 1024, PAUSE_US = 500 * 1000 /* a worker reads the clock ten times per second */ };

KW_NOINLINE void kw_worker_read_clock(struct kw_worker *worker) {
    struct kw_worker_clock *clock = &worker->clock;
    uint64_t now_us = kw_clock_us();
    if (KW_UNLIKELY(now_us - clock->now_us >= PAUSE_US) && clock->now_us) {
        uint64_t limit_us = kw_server_limits(worker->server)->request_timeout_us; /* frequent pauses must not add up */
        clock->paused_us = (clock->paused_us < limit_us ? clock->paused_us : limit_us) + now_us - clock->now_us;
        clock->resumed_us = now_us;
    } else if (KW_UNLIKELY(clock->paused_us) &&
               now_us - clock->resumed_us >= kw_server_limits(worker->server)->request_timeout_us) {
        clock->paused_us = 0;
    }
    clock->now_us = clock->received_us = now_us;
    clock->now_valid = true;
}

char *kw_worker_read_buffer(struct kw_worker *worker, size_t *size) {
    if (!worker->rbuf || worker->rbuf->refs > 1) {
        if (worker->rbuf) kw_chunk_unref(worker->rbuf);
        if (!(worker->rbuf = kw_chunk_new_try(worker->pool, READ_CHUNK))) return NULL;
    }
    *size = worker->rbuf->cap;
    return worker->rbuf->data;
}

KW_INLINE bool kw_worker_argv_reserve(struct kw_worker *worker, size_t argc) {
    if (KW_LIKELY(argc <= worker->argv_cap)) return true;
    struct kw_arg *grown = kw_realloc_try(worker->argv, argc * 2 * sizeof(*grown));
    if (!grown) return false;
    worker->argv = grown;
    worker->argv_cap = argc * 2;
    return true;
}

void kw_worker_count_error(struct kw_worker *worker, const struct kw_pipeline *pipeline, const struct kw_command *cmd,
                           struct kw_arg reply) {
    kw_stats_error(&worker->stats, reply.data, reply.len);
    kw_error_log_add(&worker->errors, pipeline, cmd, reply, kw_worker_now_us(worker));
}

KW_NOINLINE void kw_worker_count_failed_request(struct kw_worker *worker, const struct kw_request *req) {
    char head[160];
    size_t len = kw_outq_peek(&req->reply, head, sizeof(head));
    if (len) kw_worker_count_error(worker, req->pipeline, req->plan.cmd, (struct kw_arg){head, len});
}
