/* Creates and frees batches. */
#include "proxy/batch/batch.h"

#include "base/alloc.h"
#include "base/random.h"
#include "proxy/core/worker.h"

struct kw_batch_scheduler *kw_batch_get_scheduler(struct kw_worker *worker) {
    if (KW_LIKELY(worker->batches != NULL)) return worker->batches;
    struct kw_batch_scheduler *scheduler = worker->batches = kw_calloc(1, sizeof(*scheduler));
    scheduler->worker = worker;
    TAILQ_INIT(&scheduler->forming);
    TAILQ_INIT(&scheduler->started);
    TAILQ_INIT(&scheduler->away);
    STAILQ_INIT(&scheduler->ended_steps);
    STAILQ_INIT(&scheduler->ended_guests);
    uv_timer_init(&worker->loop, &scheduler->timer);
    scheduler->timer.data = scheduler;
    scheduler->timer_us = UINT64_MAX;
    scheduler->origin = kw_random_u64();
    return scheduler;
}

struct kw_batch *kw_batch_new(struct kw_batch_scheduler *scheduler, unsigned replicas) {
    KW_ASSERT(replicas <= KW_DURABLE_MAX);
    struct kw_batch *batch = kw_calloc(1, sizeof(*batch));
    batch->scheduler = scheduler;
    batch->replicas = (uint8_t)replicas;
    TAILQ_INSERT_TAIL(&scheduler->forming, batch, entry);
    return batch;
}

static struct kw_batch_list *list_of(const struct kw_batch *batch) {
    if (!batch->is_started) return &batch->scheduler->forming;
    return batch->is_away ? &batch->scheduler->away : &batch->scheduler->started;
}

struct kw_batch_participant *kw_batch_start(struct kw_batch *batch, size_t part_count) {
    KW_ASSERT(!batch->is_started && part_count > 0);
    TAILQ_REMOVE(&batch->scheduler->forming, batch, entry);
    batch->is_started = batch->is_closed = batch->is_due = true;
    TAILQ_INSERT_TAIL(list_of(batch), batch, entry);
    batch->parts = kw_calloc(part_count, sizeof(*batch->parts));
    return batch->coordinator.parts = kw_calloc(part_count, sizeof(*batch->coordinator.parts));
}

void kw_batch_clear_reply(struct kw_batch_reply *reply) {
    kw_free(reply->text);
    *reply = (struct kw_batch_reply){0};
}

void kw_batch_free(struct kw_batch *batch) {
    KW_ASSERT(batch->remaining == 0 && batch->steps == 0 && !batch->delays_next);
    TAILQ_REMOVE(list_of(batch), batch, entry);
    for (size_t i = 0; i < batch->coordinator.part_count; i++) {
        kw_batch_clear_reply(&batch->parts[i].applied);
        kw_batch_clear_reply(&batch->parts[i].obstacle);
    }
    kw_str_deinit(&batch->members);
    kw_str_deinit(&batch->entries);
    kw_free(batch->timed_slots);
    kw_free(batch->coordinator.parts);
    kw_free(batch->parts);
    kw_free(batch->by_part);
    kw_free(batch);
}
