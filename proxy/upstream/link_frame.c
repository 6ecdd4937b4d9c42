/* Queues the frame that a request keeps, without copying its large pieces. */
#include "proxy/upstream/link_internal.h"

#include <string.h>

#include "base/error.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_queue.h"

KW_NOINLINE int kw_link_frame_queue(struct kw_link *link, const struct kw_frame *frame, size_t skip, size_t cut) {
    struct kw_pool *pool = link->worker->pool;
    size_t left = kw_frame_bytes(frame) - skip - cut;
    int err = 0;
    if (frame->chunk) {
        size_t off = frame->off + skip, len = frame->len - skip < left ? frame->len - skip : left;
        skip = 0;
        left -= len;
        if (len >= KW_REF_MIN) {
            err = kw_outq_ref_try(&link->out, pool, frame->chunk, off, len);
        } else if (!kw_outq_copy_try(&link->out, pool, frame->chunk->data + off, len, KW_LINK_OUT_CHUNK)) {
            err = KW_ENOMEM;
        }
    }
    for (struct kw_seg *seg = frame->rest.head; seg && left && !err; seg = seg->next, skip = 0) {
        size_t len = seg->len - skip < left ? seg->len - skip : left;
        left -= len;
        err = kw_outq_ref_try(&link->out, pool, seg->chunk, seg->off + skip, len);
    }
    return err;
}

int kw_link_frame_queue_prefixed(struct kw_link *link, const struct kw_frame *frame, const struct kw_arg *prefix) {
    char head[KW_RESP_HEADER_MAX + KW_LINK_PREFIX_MAX];
    const char *bytes = kw_frame_head(frame).data;
    KW_ASSERT(bytes);
    size_t argc = 0, at = 1;
    for (; bytes[at] != '\r'; at++) argc = argc * 10 + (size_t)(bytes[at] - '0');
    size_t skip = at + 2, len = kw_str_format_resp_header(head, '*', argc + 1);
    KW_ASSERT(len + prefix->len <= sizeof(head));
    memcpy(head + len, prefix->data, prefix->len);
    len += prefix->len;
    if (!kw_outq_copy_try(&link->out, link->worker->pool, head, len, KW_LINK_OUT_CHUNK) ||
        kw_link_frame_queue(link, frame, skip, 0)) {
        kw_link_close(link, "out of memory");
        return KW_ENOMEM;
    }
    link->enqueued += len + kw_frame_bytes(frame) - skip;
    return 0;
}
