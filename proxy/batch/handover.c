/* A guest belongs to one thread at a time, and only its own worker uses its batch. */
#include "proxy/batch/handover.h"

#include "base/alloc.h"
#include "proxy/batch/forming.h"
#include "proxy/batch/members.h"
#include "proxy/batch/record.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/durable.h"

/* The conflicts end with the handover, so only trying again shows whether it is still needed. */
enum { HANDOVER_US = 1000 * 1000 };

void kw_batch_handover_note_conflict(struct kw_batch_scheduler *scheduler) {
    scheduler->hands_over_until_us = kw_worker_now_us(scheduler->worker) + HANDOVER_US;
}

/* ---- On the guest's own worker */

static void free_guest(struct kw_batch_guest *guest) {
    kw_str_deinit(&guest->entries);
    kw_str_deinit(&guest->commands);
    kw_str_deinit(&guest->replies);
    kw_free(guest);
}

static void take_back(struct kw_worker *worker, void *context) {
    struct kw_batch_guest *guest = context;
    struct kw_batch *batch = guest->batch;
    KW_ASSERT(batch->is_away && batch->scheduler->worker == worker);
    if (guest->outcome == KW_GUEST_REFUSED) batch->scheduler->hands_over_until_us = 0;
    kw_batch_members_settle(batch, guest);
    kw_batch_free(batch);
    free_guest(guest);
}

/* ---- On the host */

static void send_back(struct kw_batch_guest *guest) {
    bool is_queued = kw_mailbox_call(&guest->worker->mailbox, take_back, guest);
    KW_ASSERT(is_queued); /* a worker does not exit before its batches have ended */
}

void kw_batch_handover_return_guests(struct kw_batch_scheduler *scheduler) {
    for (struct kw_batch_guest *guest; (guest = STAILQ_FIRST(&scheduler->ended_guests));) {
        STAILQ_REMOVE_HEAD(&scheduler->ended_guests, entry);
        send_back(guest);
    }
}

/* The host may already have reported that it is ready to exit, or that a planned failover can go ahead. */
static void receive(struct kw_worker *worker, void *context) {
    struct kw_batch_guest *guest = context;
    if (!worker->drain && !kw_durable_is_handing_over(worker)) {
        kw_batch_forming_add_guest(kw_batch_get_scheduler(worker), guest);
        return;
    }
    guest->outcome = KW_GUEST_REFUSED;
    send_back(guest);
}

/* The host is the last worker, because the first has more duties. */
bool kw_batch_handover_try(struct kw_batch *batch) {
    struct kw_worker *worker = batch->scheduler->worker;
    struct kw_worker *host = &worker->server->workers[worker->server->worker_count - 1];
    if (host == worker || kw_worker_now_us(worker) >= batch->scheduler->hands_over_until_us) return false;
    if (batch->is_closed || batch->has_retries || batch->has_scripts) return false;

    struct kw_batch_guest *guest = kw_malloc(sizeof(*guest));
    *guest = (struct kw_batch_guest){.worker = worker,
                                     .batch = batch,
                                     .replicas = batch->replicas,
                                     .has_writes = batch->has_writes,
                                     .start_us = kw_worker_now_us(worker),
                                     .outcome = KW_GUEST_REFUSED};
    kw_batch_record_pack(batch, guest);
    if (!kw_mailbox_call(&host->mailbox, receive, guest)) send_back(guest);
    return true;
}
