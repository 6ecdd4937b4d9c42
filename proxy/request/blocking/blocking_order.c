/* A mutex-protected list sorted by age. It is empty unless a blocking command has just hit a lock. */
#include "proxy/request/blocking/blocking_order.h"

#include <pthread.h>
#include <stdatomic.h>

#include "base/alloc.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/blocking.h"

struct kw_blocked_place {
    struct kw_blocked_place *older, *younger; /* guarded by the mutex */
    struct kw_worker *worker;
    uint64_t client_id;
    uint64_t since_us;
    uint64_t keys;
    uint32_t arrival; /* orders the commands of one event loop iteration */
    int slot;
    bool queued; /* used only by `worker` */
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct kw_blocked_place *youngest;
static atomic_uint length;

bool kw_blocking_order_is_empty(void) {
    return atomic_load_explicit(&length, memory_order_relaxed) == 0;
}

static bool is_older(const struct kw_blocked_place *a, const struct kw_blocked_place *b) {
    return a->since_us != b->since_us ? a->since_us < b->since_us : (int32_t)(a->arrival - b->arrival) < 0;
}

static bool share_key(const struct kw_blocked_place *a, const struct kw_blocked_place *b) {
    return a->slot == b->slot && a->keys & b->keys;
}

void kw_blocking_order_join(struct kw_request *req, uint64_t keys) {
    KW_ASSERT(kw_request_is_blocking(req));
    if (!req->blocking.place) {
        req->blocking.place = kw_malloc(sizeof(*req->blocking.place));
        *req->blocking.place = (struct kw_blocked_place){.worker = req->pipeline->worker,
                                                         .client_id = req->pipeline->id,
                                                         .since_us = req->start_us,
                                                         .keys = keys,
                                                         .arrival = req->order.arrival,
                                                         .slot = req->plan.slot};
    }
    struct kw_blocked_place *place = req->blocking.place;
    if (place->queued) return;
    place->queued = true;
    pthread_mutex_lock(&mutex);
    place->younger = NULL;
    for (place->older = youngest; place->older && is_older(place, place->older); place->older = place->older->older) {
        place->younger = place->older;
    }
    if (place->older) place->older->younger = place;
    *(place->younger ? &place->younger->older : &youngest) = place;
    length++;
    pthread_mutex_unlock(&mutex);
}

bool kw_blocking_order_is_next(const struct kw_request *req) {
    if (!req->blocking.place || !req->blocking.place->queued) return true;
    pthread_mutex_lock(&mutex);
    const struct kw_blocked_place *other = req->blocking.place->older;
    while (other && !share_key(other, req->blocking.place)) other = other->older;
    pthread_mutex_unlock(&mutex);
    return !other;
}

static void on_wakeup(struct kw_worker *worker, void *ctx) {
    uint64_t *client_id = ctx;
    for (uint32_t i = 0; i < worker->order.waiting_count; i++) {
        if (worker->order.waiting[i]->id == *client_id) kw_order_queue_schedule_pass(worker->order.waiting[i]);
    }
    kw_free(client_id);
}

static void wake(const struct kw_blocked_place *place) {
    uint64_t *client_id = kw_malloc(sizeof(*client_id));
    *client_id = place->client_id;
    if (!kw_mailbox_call(&place->worker->mailbox, on_wakeup, client_id)) kw_free(client_id);
}

void kw_blocking_order_leave(struct kw_request *req) {
    struct kw_blocked_place *place = req->blocking.place;
    if (!place->queued) return;
    place->queued = false;
    pthread_mutex_lock(&mutex);
    if (place->older) place->older->younger = place->younger;
    *(place->younger ? &place->younger->older : &youngest) = place->older;
    KW_ASSERT(length > 0);
    length--;
    for (const struct kw_blocked_place *next = place->younger; next && place->keys; next = next->younger) {
        if (!share_key(next, place)) continue;
        wake(next);
        if (!(place->keys & ~next->keys)) break; /* the rest wait for that one */
    }
    pthread_mutex_unlock(&mutex);
}

void kw_blocking_order_free(struct kw_request *req) {
    kw_blocking_order_leave(req);
    kw_free(req->blocking.place);
    req->blocking.place = NULL;
}
