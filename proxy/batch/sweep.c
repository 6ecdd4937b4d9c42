/* Several proxies can recover the same batch, also while its coordinator is alive. Each step is safe to repeat. */
#include "proxy/batch/sweep.h"

#include "base/alloc.h"
#include "base/log.h"
#include "proxy/batch/transport.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { SWEEP_US = 200 * 1000, IDLE_SWEEP_US = 5 * 1000 * 1000, MAX_BATCHES = 1024 };
enum { FIELD_BYTES = KW_RECORD_FIELDS * sizeof(uint64_t) };

struct query {
    struct kw_internal_call call;
    struct kw_batch_scheduler *scheduler;
};

/* Returns true unless the worker already has the batch, or too many others. */
static bool is_new(const struct kw_batch_scheduler *scheduler, struct kw_batch_id id) {
    size_t count = 0;
    for (const struct kw_batch *batch = TAILQ_FIRST(&scheduler->started); batch; batch = TAILQ_NEXT(batch, entry)) {
        if (batch->id.timestamp_us == id.timestamp_us && batch->id.origin == id.origin) return false;
        count++;
    }
    return count < MAX_BATCHES;
}

static void recover(struct kw_batch_scheduler *scheduler, const char *header, size_t part_count) {
    struct kw_batch_id id = {kw_seal_wire_get(header, KW_RECORD_TIMESTAMP), kw_seal_wire_get(header, KW_RECORD_ORIGIN)};
    uint64_t replicas = kw_seal_wire_get(header, KW_RECORD_REPLICAS);
    if (replicas > KW_DURABLE_MAX || !is_new(scheduler, id)) return;
    struct kw_batch *batch = kw_batch_new(scheduler, (unsigned)replicas);
    batch->id = id;
    batch->has_writes = true;
    struct kw_batch_participant *parts = kw_batch_start(batch, part_count);
    for (size_t i = 0; i < part_count; i++)
        parts[i].slot = kw_batch_wire_get32(header + FIELD_BYTES + i * sizeof(uint32_t)) % KW_SLOT_COUNT;
    kw_batch_coordinator_init_recovery(&batch->coordinator, parts, (uint32_t)part_count,
                                       kw_worker_now_us(scheduler->worker));
    scheduler->has_timer_fired = true;
}

static void on_list(struct kw_internal_call *call, char *text, size_t len) {
    struct query *query = KW_CONTAINER_OF(call, struct query, call);
    struct kw_batch_reply reply = kw_batch_transport_parse_reply(text, len);
    struct kw_arg rest = reply.status == KW_BATCH_DONE ? reply.payload : (struct kw_arg){0};
    while (rest.len >= FIELD_BYTES && !query->scheduler->worker->draining) {
        uint64_t part_count = kw_seal_wire_get(rest.data, KW_RECORD_PARTICIPANTS);
        if (part_count == 0 || part_count > (rest.len - FIELD_BYTES) / sizeof(uint32_t)) break;
        recover(query->scheduler, rest.data, part_count);
        size_t size = FIELD_BYTES + part_count * sizeof(uint32_t);
        rest = (struct kw_arg){rest.data + size, rest.len - size};
    }
    kw_batch_clear_reply(&reply);
    kw_free(query);
}

static void sweep_node(struct kw_batch_scheduler *scheduler, struct kw_node *node) {
    struct kw_link *link = kw_link_pool_pick_for_sweep(node, SWEEP_US);
    if (!link) return;
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){.call = {.on_reply = on_list}, .scheduler = scheduler};
    if (kw_batch_transport_send_list(link, &query->call)) kw_free(query);
}

/* A part can outlive the attachment of its cluster, so this continues at a low rate without one. */
void kw_batch_sweep_tick(struct kw_worker *worker) {
    if (worker->index != 0 || !worker->server->meta_sync || worker->draining || worker->stopping) return;
    struct kw_batch_scheduler *scheduler = kw_batch_get_scheduler(worker);
    uint64_t now_us = kw_worker_now_us(worker);
    if (now_us - scheduler->sweep_us < (worker->server->may_lock ? SWEEP_US : IDLE_SWEEP_US)) return;
    scheduler->sweep_us = now_us;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node != worker->routes.leaving) sweep_node(scheduler, node);
    }
}

/* A marker that its coordinator has failed to delete is nothing to report. */
void kw_batch_sweep_note_end(const struct kw_batch *batch) {
    static struct kw_log_limit limit;
    KW_ASSERT(batch->coordinator.is_recovery);
    enum kw_batch_decision decision = batch->coordinator.decision;
    if (!batch->has_taken_part || decision == KW_DECISION_UNKNOWN) return;
    batch->scheduler->worker->stats.batches_recovered++;
    kw_log_limited(&limit, KW_LOG_NOTICE, "%s a batch of commands that its proxy had left unfinished.",
                   decision == KW_DECISION_COMMITTED ? "Completed" : "Rolled back");
}
