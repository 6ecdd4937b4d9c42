/* What pops and stream reads share: a waiter's place in the nodes' queues, and its completion. */
#include "proxy/txn/blocking/waiter.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/txn/blocking/xread.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/reply/async.h"
#include "proxy/txn/blocking/tracked_keys.h"
#include "proxy/txn/runs/run.h"
#include "proxy/upstream/link.h"

enum {
    DOWN_US = 1000 * 1000,      /* a shard that is unreachable for this long stays down; a failover is faster */
    STUCK_US = 5 * 1000 * 1000, /* likewise for a key that is locked or migrating */
};

uint64_t kw_waiter_now_us(const struct kw_waiter *wait) {
    return kw_worker_now_us(wait->scheduler->worker);
}

bool kw_waiter_is_strict(const struct kw_waiter *wait) {
    return wait->client->plan.flags & KW_REQF_STRICT && !wait->is_degraded;
}

bool kw_waiter_is_outage(const struct kw_waiter *wait, const struct kw_tracked_key *key, uint64_t since_us) {
    struct kw_worker *worker = wait->scheduler->worker;
    const struct kw_node *node = kw_worker_owner(worker, key->slot);
    const struct kw_tracked_keys_link *tracker = kw_tracked_keys_find_link(key->keys, key->tracker_id);
    bool is_down = !node || node->failed || !tracker || tracker->overdue_peeks > 0;
    uint64_t patience_us = MIN(is_down ? DOWN_US : STUCK_US, kw_request_timeout_us(worker) / 2);
    return since_us && kw_waiter_now_us(wait) - since_us >= patience_us;
}

void kw_waiter_require_new_answers(struct kw_waiter *wait) {
    wait->since = wait->scheduler->waits->keys.last_query;
}

/* ---- The module's wait queues, which order the clients of all workers and proxies */

/* Sends a KW.QUEUE command that ends with the keys in `names`, and frees both strings. */
static void send_queue_command(struct kw_waiter *wait, uint64_t tracker_id, struct kw_str *frame,
                               struct kw_str *names) {
    struct kw_link *link = kw_tracked_keys_link(&wait->scheduler->waits->keys, tracker_id);
    kw_str_append(frame, names->data, names->len);
    /* A closed connection has released its tickets. */
    if (link && kw_link_send_internal(link, &kw_ignore_reply, frame->data, frame->len) != 0)
        kw_link_close(link, "out of memory");
    kw_str_deinit(names);
    kw_str_deinit(frame);
}

/* Joins the queues of all keys that use the same connection as this one. */
static void join_node_queues(struct kw_waiter *wait, size_t first) {
    uint64_t tracker_id = wait->sources[first].key->tracker_id;
    struct kw_str names = {0}, frame = {0};
    size_t count = 0;
    for (size_t i = first; i < wait->spec.source_count; i++) {
        struct kw_wait_source *source = &wait->sources[i];
        if (source->tracker_id || source->key->tracker_id != tracker_id) continue;
        source->tracker_id = tracker_id;
        kw_str_resp_bulk(&names, source->key->name.data, source->key->name.len);
        count++;
    }
    kw_resp_command_start(&frame, 1 + count, "KW.QUEUE JOIN %llu", (unsigned long long)wait->ticket);
    kw_str_resp_count(&frame, wait->spec.wanted);
    send_queue_command(wait, tracker_id, &frame, &names);
}

/* Leaves all queues that it has joined on the same connection as that of this key. */
static void leave_node_queues(struct kw_waiter *wait, size_t first) {
    uint64_t tracker_id = wait->sources[first].tracker_id;
    struct kw_str names = {0}, frame = {0};
    size_t count = 0;
    for (size_t i = first; i < wait->spec.source_count; i++) {
        struct kw_wait_source *source = &wait->sources[i];
        if (source->tracker_id != tracker_id) continue;
        source->tracker_id = 0;
        kw_str_resp_bulk(&names, source->key->name.data, source->key->name.len);
        count++;
    }
    kw_resp_command_start(&frame, count, "KW.QUEUE LEAVE %llu", (unsigned long long)wait->ticket);
    send_queue_command(wait, tracker_id, &frame, &names);
}

void kw_waiter_join_queues(struct kw_waiter *wait) {
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        const struct kw_wait_source *source = &wait->sources[i];
        if (source->tracker_id && source->tracker_id != source->key->tracker_id) leave_node_queues(wait, i);
    }
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        if (wait->sources[i].tracker_id != wait->sources[i].key->tracker_id) join_node_queues(wait, i);
    }
}

/* ---- Completion */

bool kw_waiter_is_disconnected(const struct kw_waiter *wait) {
    return !wait->client->pipeline || wait->client->pipeline->input_closed || wait->hung_up;
}

bool kw_waiter_poll_disconnected(struct kw_waiter *wait) {
    wait->hung_up = !wait->client->pipeline || kw_pipeline_client.is_disconnected(wait->client->pipeline);
    wait->scheduler->waits_due |= wait->hung_up;
    return wait->hung_up;
}

void kw_waiter_record_write(const struct kw_waiter *wait) {
    struct kw_pipeline *pipeline = wait->client->pipeline;
    if (!pipeline || !(wait->client->plan.cmd->flags & KW_CMD_WRITE)) return;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        pipeline->written.ranges |= kw_slot_range_bit(wait->sources[i].key->slot);
        kw_written_add_slot(&pipeline->written, (int)wait->sources[i].key->slot);
    }
}

void kw_waiter_finish(struct kw_waiter *wait, struct kw_str *reply) {
    struct kw_txn_scheduler *scheduler = wait->scheduler;
    TAILQ_REMOVE(&scheduler->waits->queue, wait, entry);
    if (wait->is_awake) TAILQ_REMOVE(&scheduler->waits->awake, wait, awake_entry);
    KW_ASSERT(scheduler->waits->count > 0);
    scheduler->waits->count--;
    if (wait->spec.streams) kw_waiter_record_write(wait);
    if (wait->client->pipeline) wait->client->pipeline->blocked = false;
    if (reply)
        kw_async_finish(scheduler->worker, wait->client, reply);
    else
        kw_async_withdraw(scheduler->worker, wait->client);
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        if (wait->sources[i].tracker_id) leave_node_queues(wait, i);
        TAILQ_REMOVE(&wait->sources[i].key->sources, &wait->sources[i], entry);
        wait->sources[i].key->readers -= wait->spec.streams != NULL;
        wait->sources[i].key->users--;
        if (wait->spec.streams && wait->spec.source_count >= KW_WAIT_MANY_STREAMS)
            wait->sources[i].key->kept_until_us = kw_waiter_now_us(wait) + KW_WAITER_KEEP_STREAMS_US;
    }
    scheduler->waits_due = true; /* the next waiter gets any elements that are left */
    kw_str_deinit(&wait->round.reply);
    kw_xread_free(wait->spec.streams);
    kw_args_deinit(&wait->args);
    kw_free(wait);
}

void kw_waiter_finish_empty(struct kw_waiter *wait) {
    struct kw_str reply = {0};
    if (wait->unblocked) {
        kw_str_resp_error(&reply, "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    } else {
        kw_str_resp_null_array(&reply, kw_request_resp(wait->client));
    }
    kw_waiter_finish(wait, &reply);
    kw_str_deinit(&reply);
}

void kw_waiter_finish_unreachable(struct kw_waiter *wait) {
    struct kw_str reply = {0};
    struct kw_worker *worker = wait->scheduler->worker;
    for (size_t i = 0; i < wait->spec.source_count && !reply.len; i++) {
        unsigned slot = wait->sources[i].key->slot;
        (void)kw_node_outage_explain(worker, kw_worker_owner(worker, slot), (int)slot, &reply);
    }
    if (!reply.len)
        kw_str_resp_error(&reply,
                          "TIMEOUT A shard that holds one of the keys did not respond within 'request-timeout'. "
                          "No elements were removed.");
    kw_waiter_finish(wait, &reply);
    kw_str_deinit(&reply);
}

void kw_waiter_save_position(const struct kw_waiter *wait) {
    /* Read from the same IDs. Resolving `$` again would skip the entries that are added in between. */
    struct kw_arg *argv;
    size_t first_id = kw_request_args(wait->client, &argv) - wait->spec.key_count;
    kw_free(argv);
    for (size_t i = 0; wait->spec.streams && i < wait->spec.source_count; i++)
        kw_blocking_replace_arg(wait->scheduler->worker, wait->client, first_id + i,
                                kw_xread_id(wait->spec.streams, i));
    wait->client->blocking.until_us = wait->spec.deadline_us;
}

bool kw_waiter_is_outdated(const struct kw_waiter *wait) {
    for (size_t i = 0; wait->client->replay.is_outdated && i < wait->spec.key_count; i++) {
        if (kw_namespace_is_outdated(wait->spec.keys[i])) return true;
    }
    return false;
}
