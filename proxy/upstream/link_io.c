/* Writes the links' queued bytes, passes what they read to the login or to request/, and frees a closed link. */
#include "proxy/upstream/link_internal.h"

#include "base/alloc.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

static char *read_buffer(struct kw_stream *stream, size_t *size) {
    return kw_worker_read_buffer(KW_CONTAINER_OF(stream, struct kw_link, stream)->worker, size);
}

static void on_end(struct kw_stream *stream, int err) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    if (kw_link_is_closing(link)) return;
    kw_marks_on_end(link, err);
    link->node->module = KW_MODULE_UNKNOWN;
    link->node->history.disconnected = true;
    kw_link_close(link, err == UV_EOF ? "the node closed the connection" : kw_stream_tls_strerror(stream, err));
    kw_server_refresh_topology(link->worker->server);
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    if (kw_link_is_closing(link)) return;
    if (KW_UNLIKELY(!link->last_read_us) && kw_link_login_is_refused(link, link->worker->rbuf->data, len)) return;
    link->last_read_us = kw_worker_now_us(link->worker);
    if (!kw_node_busy_matches(link->worker->rbuf->data, len)) link->node->busy.free_us = link->last_read_us;
    if (KW_UNLIKELY(link->login != NULL)) {
        kw_link_login_bytes(link, link->worker->rbuf->data, len);
        if (!link->login) kw_link_connect_next(link);
        return;
    }
    if (!kw_link_user.received(link, link->worker->rbuf, len)) {
        kw_link_close(link, "the node sent invalid RESP");
        return;
    }
    link->needs_wake = true;
    /* Replies wait for this seal, so the next tick would be too late. */
    if (link->seals.unsealed.head && link->head == link->tail) kw_link_wake(link);
    if (link->head && !kw_link_is_closing(link)) kw_link_check_pause(link);
    if (link->worker->rbuf->refs > 1) kw_pipeline_client.release_read_buffer(link->worker);
}

static void on_flushed(struct kw_stream *stream, int status) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    link->blocked_since_us = 0;
    if (kw_link_is_closing(link)) return;
    if (status < 0) {
        kw_marks_on_end(link, status);
        kw_link_close(link, uv_strerror(status));
        return;
    }
    if (kw_link_unsent_bytes(link)) kw_link_mark_dirty(link);
    if (link->streaming && link->streaming->pipeline) kw_pipeline_client.resume(link->streaming->pipeline);
}

static void on_closed(struct kw_stream *stream) {
    struct kw_link *link = KW_CONTAINER_OF(stream, struct kw_link, stream);
    KW_ASSERT(kw_link_is_closing(link));
    while (link->setup.rejected) {
        struct kw_request *req = link->setup.rejected;
        link->setup.rejected = req->queue_next;
        kw_request_free(link->worker, req);
    }
    kw_outq_clear(&link->out, link->worker->pool);
    kw_link_batch_deinit(link);
    kw_outq_clear(&link->push, link->worker->pool);
    kw_script_set_deinit(&link->scripts.loaded);
    kw_script_set_deinit(&link->scripts.libraries);
    kw_marks_deinit(&link->marks);
    kw_free(link->login);
    kw_free(link->counts);
    kw_free(link);
}

void kw_link_io_init(struct kw_link *link) {
    static const struct kw_stream_ops stream_user = {read_buffer, on_read,   on_end,
                                                     on_flushed,  on_closed, kw_link_connect_finish};
    kw_stream_init(&link->stream, &link->worker->loop, &stream_user);
}

void kw_link_io_flush_all(struct kw_worker *worker) {
    struct kw_link *link;
    while ((link = worker->links.dirty)) {
        worker->links.dirty = link->dirty_next;
        link->dirty = false;
        if (kw_link_is_closing(link)) {
            if (!kw_stream_is_closing(&link->stream)) kw_stream_close(&link->stream);
            continue;
        }
        if (link->state != KW_LINK_READY) continue;
        if (KW_UNLIKELY(kw_link_batch_end(link))) {
            kw_link_close(link, "out of memory");
            continue;
        }
        if (link->batch.ended.bytes && !link->stream.writing) link->needs_wake = false;
        int err = kw_stream_flush(&link->stream, &link->batch.ended, worker->pool);
        if (link->stream.writing && !link->blocked_since_us) link->blocked_since_us = kw_worker_now_us(worker);
        if (err) {
            kw_marks_on_end(link, err);
            kw_link_close(link, uv_strerror(err));
        } else if (link->streaming && link->streaming->pipeline && !link->stream.writing) {
            kw_pipeline_client.resume(link->streaming->pipeline);
        }
    }
}
