/*
 * Splits commands by slot, or broadcasts them. fan_out_merge.c merges the replies. Each part is a separate request in
 * the client's queue (order/queue.h), and is ordered and redirected independently. Parts for one node still share a
 * single write.
 */
#include "proxy/request/fan_out.h"

#include <string.h>

#include "cluster/catalog/client_user.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/arrival.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/send/send.h"
#include "proxy/upstream/link.h"

static struct kw_request *parent_new(struct kw_pipeline *pipeline, const struct kw_command *cmd, uint32_t part_count,
                                     uint32_t key_count) {
    struct kw_worker *worker = pipeline->worker;
    struct kw_request *parent = kw_request_new(worker);
    parent->plan.cmd = cmd;
    parent->start_us = kw_worker_now_us(worker);
    parent->group = kw_request_group_new(part_count, key_count);
    parent->group->database = pipeline->database;
    kw_request_enqueue(pipeline, parent);
    return parent;
}

static struct kw_request *part_new(struct kw_pipeline *pipeline, struct kw_request *parent, uint32_t index, int slot) {
    struct kw_request *part = kw_request_new(pipeline->worker);
    part->plan.cmd = parent->plan.cmd;
    part->pipeline = pipeline;
    part->parent = parent;
    part->start_us = parent->start_us;
    part->plan.slot = (int16_t)slot;
    part->plan.durability = parent->plan.durability;
    part->plan.flags |= parent->plan.flags & (KW_REQF_RESP3 | KW_REQF_TRACKING | KW_REQF_STRICT);
    part->tracking.at = parent->tracking.at;
    if (parent->plan.cmd->flags & KW_CMD_READONLY) part->plan.flags |= KW_REQF_READONLY;
    parent->group->parts[index] = part;
    return part;
}

/* Sends a part that consists of part->frame.rest, followed by `bytes`. */
static void send_part(struct kw_pipeline *pipeline, struct kw_request *part, const char *bytes, size_t len) {
    struct kw_pool *pool = pipeline->worker->pool;
    struct kw_frame *frame = &part->frame;
    if (!frame->rest.bytes && len < KW_REF_MIN) {
        kw_request_send(pipeline, part, bytes, len);
    } else if (!frame->rest.bytes && (frame->chunk = kw_chunk_new_try(pool, len))) {
        memcpy(frame->chunk->data, bytes, len);
        frame->len = frame->chunk->len = len;
        kw_request_send(pipeline, part, NULL, 0);
    } else if (frame->rest.bytes && kw_outq_copy_try(&frame->rest, pool, bytes, len, len)) {
        kw_request_send(pipeline, part, NULL, 0);
    } else {
        kw_reply_queue_fail_out_of_memory(pipeline->worker, part);
    }
}

/* Appends the text so far to a part, then a large value by reference. */
static bool add_big(struct kw_worker *worker, struct kw_request *part, struct kw_str *text, struct kw_outq *big) {
    if (!kw_outq_copy_try(&part->frame.rest, worker->pool, text->data, text->len, text->len)) return false;
    kw_str_clear(text);
    kw_outq_splice(&part->frame.rest, big);
    return true;
}

static uint32_t keys_in_order(const struct kw_plan *plan) {
    return plan->serve == KW_SERVE_SPLIT_GET ? plan->key_count : 0;
}

static void send_parts(struct kw_request *parent, unsigned ns, const struct kw_plan *plan, const struct kw_arg *argv,
                       struct kw_outq *bigs) {
    struct kw_pipeline *pipeline = parent->pipeline;
    struct kw_worker *worker = pipeline->worker;
    const struct kw_command *cmd = parent->plan.cmd;
    struct kw_request_group *group = parent->group;
    uint32_t part_count = plan->part_count, in_order = keys_in_order(plan);
    bool pairs = plan->serve == KW_SERVE_SPLIT_SET;
    group->is_split = true;
    group->merge = kw_fan_out_merge_for(cmd, plan->serve);
    if (in_order) memcpy(group->key_part, plan->key_part, in_order * sizeof(uint32_t));
    for (uint32_t p = 0; p < part_count; p++) part_new(pipeline, parent, p, plan->parts[p].slot)->plan.ns = (uint8_t)ns;
    /* Borrow the buffer of worker->scratch. A part that fails during the loop allocates a new one. */
    struct kw_str text = worker->scratch;
    worker->scratch = (struct kw_str){0};
    for (uint32_t p = 0; p < part_count; p++) {
        const struct kw_plan_part *spec = &plan->parts[p];
        struct kw_request *part = group->parts[p];
        bool ok = true;
        kw_str_clear(&text);
        kw_str_resp_array(&text, 1 + (size_t)spec->key_count * (pairs ? 2 : 1));
        kw_str_resp_bulk(&text, cmd->name, cmd->name_len);
        for (uint32_t k = 0; k < spec->key_count && ok; k++) {
            unsigned at = plan->keys[plan->order[spec->start + k]];
            kw_str_resp_bulk(&text, argv[at].data, argv[at].len);
            if (!pairs) continue;
            if (argv[at + 1].data) {
                kw_str_resp_bulk(&text, argv[at + 1].data, argv[at + 1].len);
            } else {
                kw_str_printf(&text, "$%zu\r\n", argv[at + 1].len);
                ok = add_big(worker, part, &text, &bigs[at + 1]);
                kw_str_append(&text, "\r\n", 2);
            }
        }
        if (spec->key_count > 1) part->plan.flags |= KW_REQF_MULTIKEY;
        /* The last part may complete the parent, so neither can be used after this. */
        if (ok) {
            send_part(pipeline, part, text.data, text.len);
        } else {
            kw_reply_queue_fail_out_of_memory(pipeline->worker, part);
        }
    }
    kw_str_deinit(&worker->scratch);
    worker->scratch = text;
}

void kw_fan_out_split(struct kw_pipeline *pipeline, const struct kw_command *cmd, const struct kw_plan *plan,
                      const struct kw_arg *argv, struct kw_outq *bigs, struct kw_durability durability) {
    KW_ASSERT(plan->kind == KW_PLAN_SPLIT);
    struct kw_request *parent = parent_new(pipeline, cmd, plan->part_count, keys_in_order(plan));
    parent->plan.durability = durability;
    send_parts(parent, pipeline->ns, plan, argv, bigs);
}

void kw_fan_out_split_silent(struct kw_pipeline *pipeline, const struct kw_command *cmd, const struct kw_plan *plan,
                             const struct kw_arg *argv) {
    KW_ASSERT(plan->kind == KW_PLAN_SPLIT && cmd->flags & KW_CMD_READONLY);
    struct kw_request *parent = parent_new(pipeline, cmd, plan->part_count, keys_in_order(plan));
    parent->delivery.is_silent = true;
    send_parts(parent, pipeline->ns, plan, argv, NULL);
}

void kw_fan_out_split_again(struct kw_request *part, const struct kw_plan *plan, const struct kw_arg *argv,
                            struct kw_arg frame) {
    KW_ASSERT(part->parent && part->replay.is_withdrawn);
    struct kw_pipeline *pipeline = part->pipeline;
    kw_request_clear_reply(pipeline->worker, part);
    kw_request_frame_clear(pipeline->worker, &part->frame);
    part->replay.is_outdated = part->replay.is_withdrawn = false;
    kw_order_retry_forget_rejection(part);
    if (plan->kind == KW_PLAN_SPLIT) {
        part->group = kw_request_group_new(plan->part_count, keys_in_order(plan));
        send_parts(part, KW_NAMESPACE_FAMILIES, plan, argv, NULL);
    } else {
        part->plan.slot = (int16_t)plan->slot;
        send_part(pipeline, part, frame.data, frame.len);
    }
}

static bool is_target(const struct kw_node *node, const struct kw_broadcast_options *options) {
    if (options->only || options->by_slot) return node == options->only;
    for (size_t i = 0; i < options->slot_count; i++) {
        if (options->slots[i] >= 0 && kw_worker_owner(node->worker, (unsigned)options->slots[i]) == node) return true;
    }
    if (options->slots) return false;
    if (options->selects) return options->selects(node, options->context);
    switch (options->to) {
    case KW_TO_NODES: return node->in_topology;
    case KW_TO_LIVE_NODES: return node->in_topology && !node->failed;
    case KW_TO_SHARDS: return node->serves_slots || node->imports;
    default: return node->serves_slots;
    }
}

static uint32_t count_targets(const struct kw_worker *worker, const struct kw_broadcast_options *options) {
    uint32_t count = options->by_slot;
    for (const struct kw_node *node = worker->nodes; node; node = node->next) count += is_target(node, options);
    return options->to == KW_TO_ANY_SHARD && count > 1 ? 1 : count;
}

static void broadcast_part(struct kw_pipeline *pipeline, struct kw_request *parent, uint32_t index,
                           struct kw_node *node, const struct kw_broadcast_options *options) {
    KW_ASSERT(!options->blocks || options->private_links);
    KW_ASSERT(index < parent->group->part_count && !parent->group->parts[index]);
    uint64_t timeout_us = kw_request_timeout_us(pipeline->worker);
    struct kw_request *part = part_new(pipeline, parent, index, options->by_slot ? options->slot : -1);
    /* KW_TO_ANY_SHARD picks its node at send time, to skip nodes that are down. */
    part->attempt.target = options->to == KW_TO_ANY_SHARD ? NULL : node;
    if (!options->by_slot) part->plan.flags |= KW_REQF_ANY_SLOT;
    if (options->only || options->to == KW_TO_SHARDS) part->plan.flags |= KW_REQF_SHARD;
    if (options->needs_run_id) part->plan.flags |= KW_REQF_RUN;
    if (options->counts) part->plan.flags |= KW_REQF_PUBLISH;
    if (options->probes) part->plan.flags |= KW_REQF_PROBE;
    if (options->private_links) part->plan.flags |= KW_REQF_EXCLUSIVE;
    if (options->admin || !kw_client_user_allows(part->plan.cmd)) part->plan.flags |= KW_REQF_ADMIN;
    if (options->reads || options->needs_one || options->to == KW_TO_ANY_SHARD) part->plan.flags |= KW_REQF_READONLY;
    part->attempt.asking = options->asking;
    if (options->blocks) {
        part->plan.flags |= KW_REQF_UNBOUNDED | KW_REQF_READONLY;
        part->blocking.until_us = options->block_us ? part->start_us + options->block_us : UINT64_MAX;
    }
    part->plan.skipped_replies = options->skip;
    if (options->plain) part->plan.flags &= ~(uint32_t)KW_REQF_RESP3;
    /* Backdate the part to shorten its timeout. */
    if (options->wait_us && options->wait_us < timeout_us) part->start_us -= timeout_us - options->wait_us;
}

const char *kw_fan_out_part_name(const struct kw_worker *worker, const struct kw_request *part) {
    /* The node may have left the cluster since, and been freed. */
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node == part->attempt.target) return node->addr;
    }
    return "(no longer in the cluster)";
}

/* Sends a part to each of the `count` nodes that `options` selects. */
static void send_round(struct kw_request *parent, uint32_t count, const char *frame, size_t len,
                       const struct kw_broadcast_options *options) {
    struct kw_pipeline *pipeline = parent->pipeline;
    struct kw_worker *worker = pipeline->worker;
    struct kw_request_group *group = parent->group;
    group->tolerant = options->tolerant;
    group->needs_one = options->needs_one;
    group->is_survey = options->is_survey;
    if (count == 0) {
        struct kw_request *part = part_new(pipeline, parent, 0, -1);
        kw_request_reply_error(worker, part,
                               "CLUSTERDOWN No shards are known because no cluster node has responded yet");
        kw_reply_queue_complete(worker, part);
        return;
    }
    if (options->blocks) kw_request_enqueue_add_flags(parent, KW_REQF_EXCLUSIVE);
    uint32_t index = 0;
    if (options->by_slot) broadcast_part(pipeline, parent, index++, NULL, options);
    for (struct kw_node *node = worker->nodes; node && index < count; node = node->next) {
        if (is_target(node, options)) broadcast_part(pipeline, parent, index++, node, options);
    }
    KW_ASSERT(index == count);
    /* The caller's frame may be in worker->scratch or in the context, which a part that fails at once can change. */
    struct kw_str common = {0}, text = {0};
    kw_str_append(&common, frame, len);
    for (uint32_t i = 0; i < count; i++) {
        struct kw_request *part = group->parts[i];
        if (options->prepend) {
            kw_str_clear(&text);
            part->plan.skipped_replies += options->prepend(part->attempt.target, options->context, &text);
            kw_str_append(&text, common.data, common.len);
        }
        const struct kw_str *sent = options->prepend ? &text : &common;
        if (options->delay_us && kw_request_copy_frame(worker, part, sent->data, sent->len) == 0) {
            kw_order_arrival_defer(pipeline, part, options->delay_us);
        } else {
            send_part(pipeline, part, sent->data, sent->len);
        }
    }
    kw_str_deinit(&common);
    kw_str_deinit(&text);
}

void kw_fan_out_broadcast(struct kw_pipeline *pipeline, const struct kw_command *cmd, const char *frame, size_t len,
                          const struct kw_broadcast_options *options) {
    uint32_t count = count_targets(pipeline->worker, options);
    if (count == 0 && pipeline->worker->routes.home_slot < 0 && !pipeline->awaited_shards && !options->wait_us) {
        if (options->free_context) options->free_context(options->context);
        pipeline->lacks_shards = true;
        return;
    }
    struct kw_request *parent = parent_new(pipeline, cmd, count ? count : 1, 0);
    /* If a move makes a listing start over, it must not see the client's later writes. */
    bool may_start_over = cmd && kw_command_is_listing(cmd) && !kw_key_locks_lack_module(pipeline->worker);
    if (options->has_steps || may_start_over) kw_request_enqueue_add_flags(parent, KW_REQF_STEPS);
    parent->plan.durability = options->durability;
    parent->group->merge = options->merge;
    parent->group->context = options->context;
    parent->group->free_context = options->free_context;
    send_round(parent, count, frame, len, options);
}

void kw_fan_out_broadcast_again(struct kw_request *parent, const char *frame, size_t len,
                                const struct kw_broadcast_options *options) {
    struct kw_worker *worker = parent->pipeline->worker;
    struct kw_request_group *previous = parent->group;
    uint32_t count = count_targets(worker, options);
    KW_ASSERT(previous->pending == 0);
    parent->group = kw_request_group_new(count ? count : 1, 0);
    parent->group->database = previous->database;
    parent->group->merge = previous->merge;
    parent->group->context = previous->context;
    parent->group->free_context = previous->free_context;
    previous->free_context = NULL;
    kw_request_group_free(worker, previous);
    parent->start_us = kw_worker_now_us(worker); /* request-timeout applies to each round */
    send_round(parent, count, frame, len, options);
}

void kw_fan_out_broadcast_more(struct kw_request *parent, const char *frame, size_t len,
                               const struct kw_broadcast_options *options) {
    struct kw_pipeline *pipeline = parent->pipeline;
    struct kw_request_group *group = parent->group;
    KW_ASSERT(pipeline && group->part_count == 1 && group->pending == 0 && (options->only || options->by_slot));
    kw_request_free(pipeline->worker, group->parts[0]);
    group->parts[0] = NULL;
    group->pending = 1;
    broadcast_part(pipeline, parent, 0, options->only, options);
    struct kw_request *part = group->parts[0];
    part->start_us += kw_worker_now_us(pipeline->worker) - parent->start_us;
    send_part(pipeline, part, frame, len);
}
