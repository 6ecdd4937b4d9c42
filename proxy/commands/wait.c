/*
 * WAIT and WAITAOF. The client may have written to any shard, so every primary gets the command on a dedicated
 * connection, after the client's earlier commands have their replies. The reply has the lowest counts of any shard.
 *
 * A node waits for the replication offset of the connection that sends WAIT, but the client's writes used other
 * connections. A barrier therefore comes first, which moves the offset to the end of the replication stream. On Redis
 * 7.0 any command does that. Newer servers need a replicated one (see upstream/confirm.h).
 */
#include <stdint.h>

#include <hiredis/hiredis.h>

#include "base/dialect.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/group.h"
#include "proxy/session/gather.h"
#include "proxy/session/session.h"
#include "proxy/upstream/confirm.h"

enum { WAITAOF_COUNTS = 2 }; /* local fsyncs and replica fsyncs */

/* Lowers `lowest` to the `count` numbers in a shard's reply. Returns false if the reply has another shape. */
static bool take_counts(const redisReply *reply, long long *lowest, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const redisReply *number = count == 1 ? reply : kw_reply_at(reply, i, REDIS_REPLY_INTEGER);
        if (!number || number->type != REDIS_REPLY_INTEGER) return false;
        if (number->integer < lowest[i]) lowest[i] = number->integer;
    }
    return true;
}

static bool merge_lowest(struct kw_worker *worker, struct kw_request *parent, size_t count) {
    struct kw_group *group = parent->group;
    long long lowest[WAITAOF_COUNTS] = {INT64_MAX, INT64_MAX};
    struct kw_str out = {0};
    for (uint32_t i = 0; i < group->part_count && !out.len; i++) {
        redisReply *reply = kw_reply_parse(&group->parts[i]->reply);
        if (reply && reply->type == REDIS_REPLY_ERROR) {
            /* The node rejected the barrier, so its counts would not cover the client's writes. */
            kw_str_resp_error(&out, "%s", reply->str);
        } else if (!reply || !take_counts(reply, lowest, count)) {
            kw_str_resp_error(&out, "ERR Unexpected reply from a node to '%s'", parent->cmd->name);
        }
        if (reply) freeReplyObject(reply);
    }
    if (!out.len) {
        if (count > 1) kw_str_resp_array(&out, count);
        for (size_t i = 0; i < count; i++) kw_str_resp_int(&out, lowest[i]);
    }
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

static bool merge_wait(struct kw_worker *worker, struct kw_request *parent) {
    return merge_lowest(worker, parent, 1);
}

static bool merge_waitaof(struct kw_worker *worker, struct kw_request *parent) {
    return merge_lowest(worker, parent, WAITAOF_COUNTS);
}

static void wait_on_all_shards(struct kw_command_call *call, kw_merge_fn merge) {
    struct kw_str frame = {0};
    if (kw_dialect_has(KW_DIALECT_WAIT_OWN_WRITES)) {
        kw_confirm_append_barrier(&frame);
    } else {
        kw_str_append_text(&frame, "*1\r\n$4\r\nPING\r\n");
    }
    kw_str_resp_array(&frame, call->argc);
    for (size_t i = 0; i < call->argc; i++) kw_str_resp_bulk(&frame, call->argv[i].data, call->argv[i].len);
    long long timeout_ms;
    /* A node rejects a timeout that is invalid or too large. */
    bool ends =
        kw_arg_int(&call->argv[call->argc - 1], &timeout_ms) && timeout_ms > 0 && timeout_ms < INT64_MAX / 1000000;
    struct kw_broadcast_options options = {
        .merge = merge,
        .own_links = true,
        .blocks = true,
        .block_us = ends ? (uint64_t)timeout_ms * 1000 : 0,
        .skip = 1,
    };
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_cmd_wait(struct kw_command_call *call) {
    wait_on_all_shards(call, merge_wait);
}

void kw_cmd_waitaof(struct kw_command_call *call) {
    wait_on_all_shards(call, merge_waitaof);
}
