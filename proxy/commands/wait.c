/*
 * WAIT and WAITAOF. The client may have written to any shard, so every primary gets the command on a dedicated
 * connection once the client's earlier commands have completed. The reply has the lowest counts of any shard.
 *
 * A node waits for the replication offset of the connection that sends WAIT, but the client's writes used other
 * connections. A barrier is therefore sent first to advance the offset to the end of the replication stream. On Redis
 * 7.0 any command does that, while newer servers need a replicated one (see upstream/confirm.h).
 *
 * The counts say nothing about a write that the primary no longer has. A client of a single server would lose its
 * connection along with such a write. Here it gets -INDOUBT instead, until it writes again. A second round after the
 * counts checks that no primary has restarted or been replaced (see upstream/node_history.h).
 */
#include "proxy/commands/wait.h"

#include <hiredis/hiredis.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/request.h"
#include "proxy/request/group.h"
#include "proxy/request/steps.h"
#include "proxy/session/gather.h"
#include "proxy/session/session.h"
#include "proxy/upstream/upstream.h"

enum { WAITAOF_COUNTS = 2 }; /* local fsyncs and replica fsyncs */

struct wait {
    struct kw_steps steps;
    struct kw_pipeline *pipeline; /* borrowed; a merge runs only while the client is connected */
    long long lowest[WAITAOF_COUNTS];
    bool counted; /* the first round has finished */
};

static void report_loss(struct kw_pipeline *pipeline, struct kw_str *out) {
    pipeline->writes_lost = false;
    pipeline->loss_reported = true;
    pipeline->written = 0;
    kw_str_resp_error(out, "INDOUBT A primary restarted or failed over after this connection wrote to it. Earlier "
                           "writes may be lost. Check or repeat them before you wait again.");
}

/* Lowers `lowest` to the `count` numbers in a shard's reply. Returns false if the reply has another shape. */
static bool merge_counts(const redisReply *reply, long long *lowest, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const redisReply *number = count == 1 ? reply : kw_reply_at(reply, i, REDIS_REPLY_INTEGER);
        if (!number || number->type != REDIS_REPLY_INTEGER) return false;
        if (number->integer < lowest[i]) lowest[i] = number->integer;
    }
    return true;
}

/* Reads `count` numbers, or writes an error. If a node rejected the barrier, its counts do not cover the writes. */
static void read_part(const struct kw_request *part, long long *lowest, size_t count, struct kw_str *error) {
    redisReply *reply = kw_reply_parse(&part->reply);
    if (reply && reply->type == REDIS_REPLY_ERROR) {
        kw_str_resp_error(error, "%s", reply->str);
    } else if (!reply || !merge_counts(reply, lowest, count)) {
        kw_str_resp_error(error, "ERR Unexpected reply from a node to '%s'", part->cmd->name);
    }
    if (reply) freeReplyObject(reply);
}

static bool merge(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    struct wait *wait = group->context;
    size_t count = parent->cmd->serving->handler == KW_HANDLER_waitaof ? WAITAOF_COUNTS : 1;
    struct kw_str out = {0};
    if (wait->pipeline->writes_lost) {
        report_loss(wait->pipeline, &out);
    } else if (group->cause) {
        read_part(group->cause, wait->lowest, 0, &out);
    }
    for (uint32_t i = 0; i < group->part_count && !out.len; i++)
        read_part(group->parts[i], wait->lowest, wait->counted ? 0 : count, &out);
    if (!out.len && !wait->counted && wait->pipeline->written) return kw_steps_continue(worker, parent);
    if (!out.len) {
        if (count > 1) kw_str_resp_array(&out, count);
        for (size_t i = 0; i < count; i++) kw_str_resp_int(&out, wait->lowest[i]);
    }
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

static const struct kw_broadcast_options round_options = {
    .merge = merge, .tolerant = true, .plain = true, .private_links = true, .blocks = true};

/* WAIT 0 returns immediately. A node that has become a replica rejects it, so it is retried on the new primary. */
static void check_histories(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    static const char frame[] = "*3\r\n$4\r\nWAIT\r\n$1\r\n0\r\n$1\r\n0\r\n";
    struct kw_broadcast_options options = round_options;
    options.probes = true;
    options.block_us = 1;
    ((struct wait *)parent->group->context)->counted = true;
    kw_broadcast_again(parent, frame, sizeof(frame) - 1, &options);
}

void kw_cmd_wait(struct kw_command_call *call) {
    struct kw_pipeline *pipeline = &call->session->pipeline;
    if (pipeline->writes_lost || (pipeline->loss_reported && !pipeline->written && !pipeline->writes)) {
        report_loss(pipeline, call->out);
        return;
    }
    pipeline->loss_reported = false;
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
    struct wait *wait = kw_malloc(sizeof(*wait));
    *wait = (struct wait){.steps.next = check_histories, .pipeline = pipeline, .lowest = {INT64_MAX, INT64_MAX}};
    struct kw_broadcast_options options = round_options;
    options.block_us = has_timeout ? (uint64_t)timeout_ms * 1000 : 0;
    options.skip = 1;
    options.context = wait;
    options.free_context = kw_free;
    kw_broadcast(pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_wait_on_writes_lost(struct kw_worker *worker, uint64_t ranges) {
    for (struct kw_session *session = worker->sessions; session; session = session->next) {
        struct kw_pipeline *pipeline = &session->pipeline;
        struct kw_group *group = pipeline->queue_tail ? pipeline->queue_tail->group : NULL;
        if (pipeline->written & ranges) pipeline->writes_lost = true;
        /* The new primary may have no replica to wait for. */
        if (pipeline->writes_lost && group && group->merge == merge) kw_group_cancel(group);
    }
}

bool kw_wait_may_have_lost(const struct kw_pipeline *pipeline) {
    bool lost = pipeline->writes_lost;
    for (const struct kw_node *node = pipeline->worker->nodes; node && pipeline->written; node = node->next) {
        if (node->serves_slots && node->history.disconnected)
            lost = lost || pipeline->written & kw_node_slot_ranges(pipeline->worker, node);
    }
    return lost;
}

void kw_wait_watch_primaries(const struct kw_pipeline *pipeline) {
    for (struct kw_node *node = pipeline->worker->nodes; node && pipeline->written; node = node->next) {
        if (node->serves_slots && !node->failed) (void)kw_link_pick(node, KW_LINK_SHARED, 0);
    }
}
