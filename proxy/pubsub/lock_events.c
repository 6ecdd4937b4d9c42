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

void kw_pubsub_lock_events_on_subscribe(struct kw_worker *worker, const struct kw_arg *names, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (!kw_starts_with(names[i].data, names[i].len, lock_prefix)) continue;
        if (kw_worker_leader(worker)) kw_meta_client_subscribe(worker->leader, on_lock_event, worker);
        return;
    }
}
