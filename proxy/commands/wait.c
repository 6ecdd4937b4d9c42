/*
 * WAIT and WAITAOF. The client may have written to any shard, so every primary gets the command on a dedicated
 * connection once the client's earlier commands have completed. The reply has the lowest counts of any shard.
 *
 * A node waits for the replication offset of the connection that sends WAIT, but the client's writes used other
 * connections. A barrier is therefore sent first to advance the offset to the end of the replication stream. On Redis
 * 7.0 any command does that, while newer servers need a replicated one (see upstream/confirm.h).
 */
#include <stdint.h>

#include <hiredis/hiredis.h>

#include "base/dialect.h"
#include "base/resp/command.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/request.h"
#include "proxy/request/group.h"
#include "proxy/session/gather.h"
#include "proxy/upstream/confirm.h"

enum { WAITAOF_COUNTS = 2 }; /* local fsyncs and replica fsyncs */

/* Lowers `lowest` to the `count` numbers in a shard's reply. Returns false if the reply has another shape. */
static bool merge_counts(const redisReply *reply, long long *lowest, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const redisReply *number = count == 1 ? reply : kw_reply_at(reply, i, REDIS_REPLY_INTEGER);
        if (!number || number->type != REDIS_REPLY_INTEGER) return false;
        if (number->integer < lowest[i]) lowest[i] = number->integer;
    }
    return true;
}

static void finish_lowest(struct kw_gathered *all) {
    size_t count = all->cmd->serving->handler == KW_HANDLER_waitaof ? WAITAOF_COUNTS : 1;
    long long lowest[WAITAOF_COUNTS] = {INT64_MAX, INT64_MAX};
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->replies[i]->type == REDIS_REPLY_ERROR) {
            /* The node rejected the barrier, so its counts would not cover the client's writes. */
            kw_str_resp_error(all->out, "%s", all->replies[i]->str);
        } else if (!merge_counts(all->replies[i], lowest, count)) {
            kw_str_resp_error(all->out, "ERR Unexpected reply from a node to '%s'", all->cmd->name);
        }
        if (all->out->len) return;
    }
    if (count > 1) kw_str_resp_array(all->out, count);
    for (size_t i = 0; i < count; i++) kw_str_resp_int(all->out, lowest[i]);
}

void kw_cmd_wait(struct kw_command_call *call) {
    struct kw_str frame = {0};
    if (kw_dialect_has(KW_DIALECT_WAIT_OWN_WRITES)) {
        kw_confirm_append_barrier(&frame);
    } else {
        kw_resp_command(&frame, "PING");
    }
    kw_resp_command_argv(&frame, call->argv, call->argc);
    long long timeout_ms;
    /* A node rejects a timeout that is invalid or too large. */
    bool has_timeout =
        kw_arg_int(&call->argv[call->argc - 1], &timeout_ms) && timeout_ms > 0 && timeout_ms < INT64_MAX / 1000000;
    struct kw_broadcast_options options = {
        .private_links = true,
        .blocks = true,
        .block_us = has_timeout ? (uint64_t)timeout_ms * 1000 : 0,
        .skip = 1,
    };
    options = kw_gather_options(finish_lowest, options);
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
