/*
 * WAIT and WAITAOF. Once the client's earlier commands have completed, the owners of the slots that it has written to
 * get the command on dedicated connections. The reply has the lowest counts of any of them. Slots for which the last
 * call has confirmed enough are skipped. All shards get the command if the slots are unknown, or if there are none.
 *
 * A write may be on another node than the slot's known owner, because the slot is migrating or has just moved. A read
 * of a missing key in each slot reveals that with a redirect, and the command is then repeated on all shards.
 *
 * A node waits for the replication offset of the connection that sends WAIT, but the client's writes used other
 * connections. A barrier is therefore sent first to advance the offset to the end of the replication stream. On Redis
 * 7.0 any command does that, while newer servers need a replicated one.
 *
 * The counts say nothing about a write that the primary no longer has. A client of a single server would lose its
 * connection along with such a write. Here it gets -INDOUBT instead, until it writes again. A second round after the
 * counts checks that no primary has restarted or been replaced (see upstream/node_history.h).
 */
#include "proxy/commands/wait.h"

#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "proxy/core/request.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"

enum { WAITAOF_COUNTS = 2 }; /* local fsyncs and replica fsyncs */

/* A replicated no-op. The payload is what FUNCTION DUMP returns on Redis 7.0 without functions. */
static const char barrier[] =
    "*3\r\n$8\r\nFUNCTION\r\n$7\r\nRESTORE\r\n$10\r\n\x0a\x00\x5d\x9b\x5c\x40\x0f\x7f\xa2\xda\r\n";

struct wait {
    struct kw_async_steps steps;
    struct kw_pipeline *pipeline; /* borrowed; a merge runs only while the client is connected */
    struct kw_str frame;          /* owned; the barrier, and the command without its timeout */
    uint64_t until_us;            /* 0: no timeout */
    size_t count;                 /* of the numbers in the reply */
    long long wanted[WAITAOF_COUNTS], lowest[WAITAOF_COUNTS];
    uint16_t slots; /* a bit for each of the client's written slots to wait for; 0: all shards */
    bool counted;   /* the first round has finished */
};

static void wait_free(void *context) {
    kw_str_deinit(&((struct wait *)context)->frame);
    kw_free(context);
}

static void report_loss(struct kw_pipeline *pipeline, struct kw_str *out) {
    pipeline->writes_lost = false;
    pipeline->written = (struct kw_written){.loss_reported = true};
    kw_str_resp_error(out, "INDOUBT A primary restarted or failed over after this connection wrote to it. Earlier "
                           "writes may be lost. Check or repeat them before you wait again.");
}

/* ---- Choosing the shards */

/* Returns the counts that the last successful call of the same command has reported. */
static uint8_t *confirmed_counts(const struct wait *wait) {
    return &wait->pipeline->written.confirmed[wait->count - 1];
}

static void choose_slots(struct wait *wait) {
    const struct kw_written *written = &wait->pipeline->written;
    const uint8_t *confirmed = confirmed_counts(wait);
    uint16_t listed = (uint16_t)((1U << written->count) - 1);
    bool skips = written->unconfirmed && (written->unlisted || written->unconfirmed != listed);
    skips = skips && (wait->wanted[0] > 0 || wait->wanted[1] > 0); /* otherwise, the client asks for current counts */
    for (size_t i = 0; i < wait->count; i++) skips = skips && wait->wanted[i] <= confirmed[i];
    if (written->unlisted_unconfirmed || (written->unlisted && !skips)) return;
    wait->slots = skips ? written->unconfirmed : listed;
    for (size_t i = 0; skips && i < wait->count; i++) wait->lowest[i] = confirmed[i];
}

static void record_success(const struct wait *wait) {
    struct kw_written *written = &wait->pipeline->written;
    for (size_t i = 0; i < wait->count; i++) {
        if (wait->lowest[i] < wait->wanted[i]) return;
    }
    written->unconfirmed = 0;
    written->unlisted_unconfirmed = false;
    memset(written->confirmed, 0, sizeof(written->confirmed));
    for (size_t i = 0; i < wait->count; i++)
        confirmed_counts(wait)[i] = (uint8_t)(wait->lowest[i] < UINT8_MAX ? wait->lowest[i] : UINT8_MAX);
}

/* Returns true if the node must reply for the client's written slot `at`. Any node may have a slot without an owner. */
static bool answers_for(const struct wait *wait, const struct kw_node *node, unsigned at) {
    if (!(wait->slots & 1U << at)) return false;
    const struct kw_node *owner = kw_worker_owner(node->worker, wait->pipeline->written.slots[at]);
    return owner ? owner == node : node->serves_slots;
}

static bool is_selected(const struct kw_node *node, const void *context) {
    const struct wait *wait = context;
    for (unsigned at = 0; at < wait->pipeline->written.count; at++) {
        if (answers_for(wait, node, at)) return true;
    }
    return !wait->slots && kw_node_may_have_keys(node);
}

/* Unlike EXISTS, MEMORY USAGE does not count as a miss. */
static uint32_t add_slot_checks(const struct kw_node *node, const void *context, struct kw_str *out) {
    const struct wait *wait = context;
    const struct kw_written *written = &wait->pipeline->written;
    uint32_t count = 0;
    for (unsigned at = 0; at < written->count; at++) {
        if (!answers_for(wait, node, at)) continue;
        kw_resp_command(out, "MEMORY USAGE keyway:{%.*s}", (int)KW_SLOT_TAG_LEN, kw_slot_tag(written->slots[at]));
        count++;
    }
    return count;
}

/* Returns true if the node has rejected a command before WAIT. The target of a redirect may not own any slot yet. */
static bool has_failed_check(struct kw_worker *worker, const struct kw_request *part) {
    if (!part->attempt.has_queue_error) return false;
    redisReply *reply = kw_gather_parse_reply(&part->reply);
    const char *addr = strrchr(kw_redis_reply_error(reply, ""), ' ');
    struct kw_node *target = addr ? kw_node_find(worker, addr + 1, strlen(addr + 1)) : NULL;
    if (target) target->redirected_us = kw_worker_now_us(worker);
    if (reply) freeReplyObject(reply);
    return true;
}

/* ---- Rounds */

/* Lowers `lowest` to the `count` numbers in a shard's reply. Returns false if the reply has another shape. */
static bool merge_counts(const redisReply *reply, long long *lowest, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const redisReply *number = count == 1 ? reply : kw_redis_reply_at_of(reply, i, REDIS_REPLY_INTEGER);
        if (!kw_redis_reply_is(number, REDIS_REPLY_INTEGER)) return false;
        if (number->integer < lowest[i]) lowest[i] = number->integer;
    }
    return true;
}

/* Reads `count` numbers, or writes an error. If a node rejected the barrier, its counts do not cover the writes. */
static void read_part(const struct kw_request *part, long long *lowest, size_t count, struct kw_str *error) {
    redisReply *reply = kw_gather_parse_reply(&part->reply);
    if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR)) {
        kw_str_resp_error(error, "%s", reply->str);
    } else if (!reply || !merge_counts(reply, lowest, count)) {
        kw_str_resp_error(error, "ERR Unexpected reply from a node to '%s'", part->plan.cmd->name);
    }
    if (reply) freeReplyObject(reply);
}

static void count_everywhere(struct kw_worker *worker, struct kw_request *parent);
static void check_histories(struct kw_worker *worker, struct kw_request *parent);

static bool merge(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct wait *wait = group->context;
    struct kw_str out = {0};
    bool has_moved = false;
    if (wait->pipeline->writes_lost) {
        report_loss(wait->pipeline, &out);
    } else if (group->cause) {
        read_part(group->cause, wait->lowest, 0, &out);
    }
    for (uint32_t i = 0; i < group->part_count && wait->slots && !out.len; i++)
        has_moved |= has_failed_check(worker, group->parts[i]);
    wait->steps.next = has_moved ? count_everywhere : check_histories;
    if (has_moved) return kw_async_steps_continue(worker, parent);
    for (uint32_t i = 0; i < group->part_count && !out.len; i++)
        read_part(group->parts[i], wait->lowest, wait->counted ? 0 : wait->count, &out);
    if (!out.len && !wait->counted && wait->pipeline->written.ranges) return kw_async_steps_continue(worker, parent);
    if (!out.len) {
        record_success(wait);
        if (wait->count > 1) kw_str_resp_array(&out, wait->count);
        for (size_t i = 0; i < wait->count; i++) kw_str_resp_int(&out, wait->lowest[i]);
    }
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

static struct kw_broadcast_options round_options(struct wait *wait, uint64_t block_us) {
    return (struct kw_broadcast_options){.merge = merge,
                                         .tolerant = true,
                                         .plain = true,
                                         .private_links = true,
                                         .blocks = true,
                                         .block_us = block_us,
                                         .probes = wait->counted,
                                         .skip = !wait->counted,
                                         .context = wait,
                                         .free_context = wait_free,
                                         .selects = is_selected,
                                         .prepend = wait->counted ? NULL : add_slot_checks};
}

static void count_everywhere(struct kw_worker *worker, struct kw_request *parent) {
    struct wait *wait = parent->group->context;
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t left_ms = !wait->until_us ? 0 : wait->until_us > now_us ? (wait->until_us - now_us) / 1000 + 1 : 1;
    wait->slots = 0;
    wait->lowest[0] = wait->lowest[1] = INT64_MAX;
    kw_str_resp_count(&wait->frame, left_ms);
    struct kw_broadcast_options options = round_options(wait, left_ms * 1000);
    kw_fan_out_broadcast_again(parent, wait->frame.data, wait->frame.len, &options);
}

/* WAIT 0 returns immediately. A node that has become a replica rejects it, so it is retried on the new primary. */
static void check_histories(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    static const char frame[] = "*3\r\n$4\r\nWAIT\r\n$1\r\n0\r\n$1\r\n0\r\n";
    struct wait *wait = parent->group->context;
    wait->counted = true;
    struct kw_broadcast_options options = round_options(wait, 1);
    kw_fan_out_broadcast_again(parent, frame, sizeof(frame) - 1, &options);
}

void kw_wait_cmd(struct kw_command_call *call) {
    struct kw_pipeline *pipeline = &call->session->pipeline;
    const struct kw_arg *timeout = &call->argv[call->argc - 1];
    if (pipeline->writes_lost || (pipeline->written.loss_reported && !pipeline->written.ranges)) {
        report_loss(pipeline, call->out);
        return;
    }
    pipeline->written.loss_reported = false;
    struct wait *wait = kw_malloc(sizeof(*wait));
    *wait = (struct wait){.pipeline = pipeline, .count = call->argc - 2, .lowest = {INT64_MAX, INT64_MAX}};
    KW_ASSERT(wait->count <= WAITAOF_COUNTS && !pipeline->order.writes);
    /* A node rejects invalid counts, and a timeout that is invalid or too large. */
    for (size_t i = 0; i < wait->count; i++) (void)kw_arg_int(&call->argv[1 + i], &wait->wanted[i]);
    long long timeout_ms;
    if (!kw_arg_int(timeout, &timeout_ms) || timeout_ms < 0 || timeout_ms >= INT64_MAX / 1000000) timeout_ms = 0;
    if (timeout_ms) wait->until_us = kw_worker_now_us(pipeline->worker) + (uint64_t)timeout_ms * 1000;
    choose_slots(wait);
    if (kw_dialect_has(KW_DIALECT_WAIT_OWN_WRITES)) {
        kw_str_append(&wait->frame, barrier, sizeof(barrier) - 1);
    } else {
        kw_resp_command(&wait->frame, "PING");
    }
    kw_str_resp_array(&wait->frame, call->argc);
    for (size_t i = 0; i + 1 < call->argc; i++) kw_str_resp_bulk(&wait->frame, call->argv[i].data, call->argv[i].len);
    struct kw_str frame = {0};
    kw_str_append(&frame, wait->frame.data, wait->frame.len);
    kw_str_resp_bulk(&frame, timeout->data, timeout->len);
    struct kw_broadcast_options options = round_options(wait, (uint64_t)timeout_ms * 1000);
    kw_fan_out_broadcast(pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_wait_on_writes_lost(struct kw_worker *worker, uint64_t ranges) {
    for (struct kw_session *session = worker->sessions; session; session = session->next) {
        struct kw_pipeline *pipeline = &session->pipeline;
        struct kw_request_group *group = pipeline->queue_tail ? pipeline->queue_tail->group : NULL;
        if (pipeline->written.ranges & ranges) pipeline->writes_lost = true;
        /* The new primary may have no replica to wait for. */
        if (pipeline->writes_lost && group && group->merge == merge) kw_reply_queue_cancel_group(group);
    }
}

bool kw_wait_may_have_lost(const struct kw_pipeline *pipeline) {
    bool lost = pipeline->writes_lost;
    for (const struct kw_node *node = pipeline->worker->nodes; node && pipeline->written.ranges; node = node->next) {
        if (node->serves_slots && node->history.disconnected)
            lost = lost || pipeline->written.ranges & kw_node_history_slot_ranges(pipeline->worker, node);
    }
    return lost;
}

void kw_wait_watch_primaries(const struct kw_pipeline *pipeline) {
    for (struct kw_node *node = pipeline->worker->nodes; node && pipeline->written.ranges; node = node->next) {
        if (node->serves_slots && !node->failed) (void)kw_link_pool_pick(node, KW_LINK_SHARED, 0);
    }
}
