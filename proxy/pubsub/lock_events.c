/*
 * Delivers lock events to clients that subscribe to __lock__:NAME or a pattern with that prefix. The metadata leader
 * pushes them to each worker that has had such a subscriber. They never pass through a Redis node.
 */
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/pubsub/pubsub_internal.h"

static const char lock_prefix[] = "__lock__:";

static void on_lock_event(void *ctx, const struct kw_arg *name, const struct kw_arg *text) {
    struct kw_worker *worker = ctx;
    struct kw_str channel = {0};
    kw_str_append(&channel, lock_prefix, sizeof(lock_prefix) - 1);
    kw_str_append(&channel, name->data, name->len);
    kw_pubsub_publish_local(worker, &(struct kw_arg){channel.data, channel.len}, text);
    kw_str_deinit(&channel);
}

static void on_subscription(void *ctx, bool is_active) {
    struct kw_pubsub *pubsub = ((struct kw_worker *)ctx)->pubsub;
    pubsub->gets_lock_events = is_active;
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next(pubsub, topic));) {
        if (!topic->has_lock_events) continue;
        if (is_active)
            kw_pubsub_topic_check_ready(topic);
        else
            kw_pubsub_gap_close_topic(topic, "the connection to the metadata leader was lost");
    }
}

bool kw_pubsub_lock_events_request(struct kw_worker *worker, struct kw_arg name) {
    static const struct kw_meta_client_events events = {on_lock_event, on_subscription};
    if (!kw_starts_with(name.data, name.len, lock_prefix) || !kw_worker_leader(worker)) return false;
    kw_meta_client_subscribe(worker->leader, &events, worker);
    return true;
}
