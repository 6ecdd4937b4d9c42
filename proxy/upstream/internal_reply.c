/* Collects the reply to an internal request, and calls its handler. */
#include "proxy/upstream/internal_reply.h"

#include "base/alloc.h"
#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"

enum { READ_MAX = 1024, KEPT_CHUNK = 4096 };

static void complete(struct kw_link *link, const char *text, size_t len) {
    struct kw_request *req = kw_link_pop(link);
    if (req->internal.handler->is_setup && kw_node_error_has(text, len, KW_NODE_ERROR_STALLED)) {
        struct kw_request **at = &link->setup.rejected;
        while (*at) at = &(*at)->queue_next;
        *at = req;
        return;
    }
    kw_family_check_note_reply(link, text, len);
    if (req->internal.handler->reply) req->internal.handler->reply(link, req, text, len);
    kw_request_free(link->worker, req);
}

void kw_internal_reply_receive(struct kw_link *link, const char *bytes, size_t len, bool done) {
    KW_ASSERT(link->head->plan.flags & KW_REQF_INTERNAL);
    struct kw_outq *kept = &link->head->reply;
    const struct kw_reply_handler *handler = link->head->internal.handler;
    bool keeps_all = handler->keeps_reply && (!handler->kept_bytes_max || kept->bytes <= handler->kept_bytes_max);
    bool is_complete = done && kept->bytes == 0;
    keeps_all |= handler->needs_whole_text && !is_complete;
    size_t capacity = is_complete || kept->bytes >= READ_MAX ? 0 : READ_MAX - kept->bytes;
    size_t copied = keeps_all || len < capacity ? len : capacity;
    if (copied && !kw_outq_copy_try(kept, link->worker->pool, bytes, copied, KEPT_CHUNK)) {
        kw_link_close(link, "out of memory");
    } else if (is_complete) {
        complete(link, bytes, len);
    } else if (done && handler->needs_whole_text) {
        char *text = kw_request_copy_reply(link->head);
        complete(link, text, kept->bytes);
        kw_free(text);
    } else if (done) {
        char text[READ_MAX];
        complete(link, text, kw_outq_peek(kept, text, sizeof(text)));
    }
}
