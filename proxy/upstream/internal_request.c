/* Formats internal requests, and has the common reply handlers. kw_link_send_internal() is in link.c. */
#include "proxy/upstream/internal_request.h"

#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "proxy/upstream/link_internal.h"

enum { ERROR_SHOWN_MAX = 200 };

const struct kw_reply_handler kw_ignore_reply = {.may_wait = true};
const struct kw_reply_handler kw_setup_reply = {.reply = kw_internal_request_check_reply, .is_setup = true};

void kw_internal_request_check_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text,
                                     size_t len) {
    if (text[0] != '-') return;
    /* The command may have loaded a script or set the random seed. */
    kw_script_set_deinit(&link->scripts.loaded);
    link->scripts.seeded = false;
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
