/*
 * WAIT. Every primary is asked, because the client may have written to any of them, each on a link of its own. A node
 * waits for the replication offset after the connection's last command, so PING is sent first. Everything that the
 * client sent before has its reply by then. The reply is the smallest number: so many replicas have all writes.
 */
#include <stdint.h>
#include <stdlib.h>

#include "proxy/commands/handlers.h"
#include "proxy/request/group.h"
#include "proxy/session/session.h"
#include "proxy/thread/request.h"
#include "proxy/thread/worker.h"

static bool merge_least(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    long long least = -1;
    for (uint32_t i = 0; i < group->part_count; i++) {
        char text[32];
        size_t len = kw_outq_peek(&group->parts[i]->reply, text, sizeof(text) - 1);
        text[len] = '\0';
        if (text[0] != ':') {
            kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to WAIT");
            return true;
        }
        long long count = strtoll(text + 1, NULL, 10);
        if (least < 0 || count < least) least = count;
    }
    struct kw_str out = {0};
    kw_str_resp_int(&out, least);
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

void kw_cmd_wait(struct kw_command_call *call) {
    struct kw_str frame = {0};
    kw_str_append_text(&frame, "*1\r\n$4\r\nPING\r\n");
    kw_str_resp_array(&frame, call->argc);
    for (size_t i = 0; i < call->argc; i++) kw_str_resp_bulk(&frame, call->argv[i].data, call->argv[i].len);
    long long timeout_ms;
    /* A node refuses a timeout that is invalid or too large. */
    bool ends = kw_arg_int(&call->argv[2], &timeout_ms) && timeout_ms > 0 && timeout_ms < INT64_MAX / 1000000;
    struct kw_broadcast_options options = {
        .merge = merge_least,
        .own_links = true,
        .blocks = true,
        .block_us = ends ? (uint64_t)timeout_ms * 1000 : 0,
        .skip = 1,
    };
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
