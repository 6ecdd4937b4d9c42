/* Collects the replies to internal requests and calls their handlers. kw_link_send_internal() is in link.c. */
#include "proxy/upstream/internal_request.h"

#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"

enum { READ_MAX = 1024, KEPT_CHUNK = 4096, ERROR_SHOWN_MAX = 200 };

const struct kw_reply_handler kw_ignore_reply = {0};
const struct kw_reply_handler kw_setup_reply = {.reply = kw_internal_request_check_reply, .is_setup = true};

void kw_internal_request_check_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text,
                                     size_t len) {
    if (text[0] != '-') return;
    /* The command may have loaded a script or set the random seed. */
    kw_script_set_deinit(&link->scripts);
    link->seeded = false;
    kw_node_errors_report(link->node, text, kw_resp_line_len(text, len < ERROR_SHOWN_MAX ? len : ERROR_SHOWN_MAX));
}

int kw_internal_request_send(struct kw_link *link, const struct kw_reply_handler *handler, const char *format, ...) {
    struct kw_str frame = {0};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&frame, 0, format, values);
    va_end(values);
    int err = kw_link_send_internal(link, handler, frame.data, frame.len);
    kw_str_deinit(&frame);
    return err;
}

static void on_call_reply(struct kw_link *link KW_UNUSED, struct kw_request *req, const char *text KW_UNUSED,
                          size_t len KW_UNUSED) {
    struct kw_internal_call *call = req->internal.context;
    call->on_reply(call, kw_request_copy_reply(req), req->reply.bytes);
}

static void on_call_lost(struct kw_link *link KW_UNUSED, struct kw_request *req, bool sent) {
    struct kw_internal_call *call = req->internal.context;
    call->was_sent = sent;
    call->on_reply(call, NULL, 0);
}

int kw_internal_request_call_frame(struct kw_link *link, const char *bytes, size_t len, struct kw_internal_call *call) {
    static const struct kw_reply_handler handler = {.reply = on_call_reply, .lost = on_call_lost, .keeps_reply = true};
    int err = kw_link_send_internal(link, &handler, bytes, len);
    if (!err) link->tail->internal.context = call;
    return err;
}

int kw_internal_request_call(struct kw_link *link, struct kw_internal_call *call, const char *format, ...) {
    struct kw_str frame = {0};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&frame, 0, format, values);
    va_end(values);
    int err = kw_internal_request_call_frame(link, frame.data, frame.len, call);
    kw_str_deinit(&frame);
    return err;
}

static void complete(struct kw_link *link, const char *text, size_t len) {
    struct kw_request *req = kw_link_pop(link);
    if (req->internal.handler->is_setup &&
        (kw_resp_is_error(text, len, "BUSY") || kw_resp_is_error(text, len, "LOADING"))) {
        struct kw_request **at = &link->rejected_setup;
        while (*at) at = &(*at)->queue_next;
        *at = req;
        return;
    }
    kw_family_check_note_reply(link, text, len);
    if (req->internal.handler->reply) req->internal.handler->reply(link, req, text, len);
    kw_request_free(link->worker, req);
}

void kw_internal_request_receive(struct kw_link *link, const char *bytes, size_t len, bool done) {
    KW_ASSERT(link->head->plan.flags & KW_REQF_INTERNAL);
    struct kw_outq *kept = &link->head->reply;
    const struct kw_reply_handler *handler = link->head->internal.handler;
    bool keeps_all = handler->keeps_reply && (!handler->kept_bytes_max || kept->bytes <= handler->kept_bytes_max);
    bool is_complete = done && kept->bytes == 0;
    size_t capacity = is_complete || kept->bytes >= READ_MAX ? 0 : READ_MAX - kept->bytes;
    size_t copied = keeps_all || len < capacity ? len : capacity;
    if (copied && !kw_outq_copy_try(kept, link->worker->pool, bytes, copied, KEPT_CHUNK)) {
        kw_link_close(link, "out of memory");
    } else if (is_complete) {
        complete(link, bytes, len);
    } else if (done) {
        char text[READ_MAX];
        complete(link, text, kw_outq_peek(kept, text, sizeof(text)));
    }
}

void kw_internal_request_resend_setup(struct kw_link *link) {
    while (link->rejected_setup && !kw_link_is_closing(link)) {
        struct kw_request *req = link->rejected_setup;
        KW_ASSERT(req->internal.handler->is_setup);
        struct kw_arg frame = kw_frame_chunk(&req->frame);
        link->rejected_setup = req->queue_next;
        link->set_up_late = true;
        if (kw_link_send_internal(link, req->internal.handler, frame.data, frame.len))
            kw_link_close(link, "out of memory");
        kw_request_free(link->worker, req);
    }
}
