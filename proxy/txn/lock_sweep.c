/*
 * Recovery after a proxy dies in a transaction. One worker on each proxy queries the module on every primary for slots
 * with long-held locks, samples those locks, and starts a recovery (kw_txn_recovery_start) for each overdue holder. A
 * node that cannot be queried is skipped until the next sweep. The sweep also starts the automatic retry of a parked
 * transaction, when its node reports that as due.
 */
#include "proxy/txn/lock_sweep.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "cluster/failover/witness.h"
#include "cluster/locked_slot.h"
#include "proxy/core/token_holder.h"
#include "proxy/core/worker.h"
#include "proxy/order/locks.h"
#include "proxy/request/durable/durable.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/runs/clock.h"
#include "proxy/txn/steps/handover.h"
#include "proxy/upstream/link.h"

enum { SWEEP_US = 200 * 1000, IDLE_SWEEP_US = 5 * 1000 * 1000, MAX_SAMPLED_SLOTS = 64 };
enum { GRACE_FACTOR = 32, MAX_SPARED_AGE_MS = 4500 };

struct sweep {
    struct kw_internal_call call;
    struct kw_txn_scheduler *scheduler;
    uint16_t slots[MAX_SAMPLED_SLOTS];
    size_t slot_count;
    uint64_t start_us;
    char due_id[KW_TXN_ID_SIZE]; /* of a parked transaction to retry, or empty */
};

/* Returns the number of replicas in the name that is part of a transaction's ID. */
static unsigned replicas_of_id(const struct kw_arg *id) {
    const char *slash = memchr(id->data, '/', id->len);
    size_t replicas = slash ? kw_arg_digits(slash + 1, id->data + id->len) : 0;
    return replicas <= KW_DURABLE_MAX ? (unsigned)replicas : 0;
}

/*
 * Starts a recovery of the transaction `id`, which holds a lock in `slot`, if it is overdue. A node that was slow for
 * the sweep is slow for live coordinators too. Recovering all their transactions would make it slower still.
 */
static void recover(const struct sweep *sweep, const struct kw_arg *id, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    struct kw_txn_scheduler *scheduler = sweep->scheduler;
    /* A paused primary postpones the heartbeats of live coordinators, whose replies a recovery would lose. */
    if (kw_txn_handover_is_active(scheduler)) return;
    struct kw_txn_time time = kw_txn_clock_now(scheduler->worker);
    uint64_t grace_ms = GRACE_FACTOR * (time.now_us - sweep->start_us) / 1000;
    /* A long deadline is grace enough. A start in the future wraps around, and is left to kw_txn_recovery_start(). */
    uint64_t age_ms = (uint64_t)(time.wall_ms - kw_txn_id_parse(*id).start_ms);
    if (age_ms < KW_TXN_DEADLINE_MS + grace_ms && age_ms < MAX_SPARED_AGE_MS) return;
    for (const struct kw_txn_run *run = LIST_FIRST(&scheduler->runs); run; run = LIST_NEXT(run, entry)) {
        if (kw_arg_is(id, kw_txn_get_id(run->txn))) return;
    }
    unsigned replicas = replicas_of_id(id);
    /* A proxy that has no durable writes of its own would never send a durable step. */
    if (scheduler->worker->server->may_lock_known && !kw_durable_is_recorded(scheduler->worker, replicas)) replicas = 0;
    struct kw_durability durability = kw_durability_of_index(replicas);
    struct kw_txn_options options = kw_txn_setup_options(scheduler->worker, durability);
    struct kw_txn *txn = kw_txn_recovery_start(id, slot, &options, &time);
    if (txn) kw_txn_run_wake(kw_txn_run_new(scheduler, txn, durability));
}

static void on_retried(struct kw_internal_call *call, char *text, size_t len KW_UNUSED) {
    kw_free(text);
    kw_free(call);
}

/* Like `keyway-cli transactions retry`, this unparks it on every primary. A later sweep then recovers it. */
static void retry_parked(struct kw_worker *worker, void *ctx) {
    static struct kw_log_limit limit;
    struct sweep *sweep = ctx;
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "Retrying parked cross-slot transaction %s once, because it has not hung any node.", sweep->due_id);
    struct kw_str request = kw_txn_step_node_request("retry-once", sweep->due_id, NULL, 0);
    for (struct kw_node *node = worker->nodes; node && !worker->draining; node = node->next) {
        struct kw_link *link = node->serves_slots && !node->failed ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
        if (!link) continue;
        struct kw_internal_call *call = kw_malloc(sizeof(*call));
        *call = (struct kw_internal_call){.on_reply = on_retried};
        if (kw_internal_request_call(link, call, "KW.STEP %.*s", KW_ARG(request))) kw_free(call);
    }
    kw_str_deinit(&request);
    kw_free(sweep);
}

static void on_holders(struct kw_internal_call *own, char *text, size_t len) {
    struct sweep *sweep = KW_CONTAINER_OF(own, struct sweep, call);
    struct kw_resp_reader reply = kw_resp_reader_over(text ? text : "", len);
    struct kw_arg fields = kw_resp_take_string(&reply);
    struct kw_resp_reader reader = kw_resp_reader_over(fields.data, fields.len);
    (void)kw_resp_take_string(&reader);
    while (kw_resp_peek(&reader) && !sweep->scheduler->worker->draining) {
        struct kw_arg id = kw_resp_take_string(&reader);
        struct kw_locked_slot locked = kw_locked_slot_decode(kw_resp_take_integer(&reader));
        if (reader.failed) break;
        if (locked.slot == KW_TXN_TOKEN_SLOT && kw_txn_id_parse(id).has_token)
            kw_token_holder_note(id, kw_worker_now_us(sweep->scheduler->worker));
        if (locked.is_parked) { /* the node lists it only if its retry is due */
            snprintf(sweep->due_id, sizeof(sweep->due_id), "%.*s", KW_ARG(id));
        } else {
            recover(sweep, &id, locked.slot);
        }
    }
    kw_free(text);
    if (!sweep->due_id[0] || !kw_mailbox_call(&sweep->scheduler->worker->mailbox, retry_parked, sweep)) kw_free(sweep);
}

static void sample_locks(struct kw_worker *worker, void *ctx) {
    struct sweep *sweep = ctx;
    KW_ASSERT(sweep->slot_count > 0);
    struct kw_node *node = kw_worker_owner(worker, sweep->slots[0]);
    struct kw_link *link =
        node && !node->failed && !worker->draining ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    struct kw_str request = kw_txn_step_node_request("sample", "0-0", sweep->slots, sweep->slot_count);
    sweep->call.on_reply = on_holders;
    if (!link || kw_internal_request_call(link, &sweep->call, "KW.STEP_RO %.*s", KW_ARG(request))) kw_free(sweep);
    kw_str_deinit(&request);
}

/* Reports the parked slots in the reply to KW.SLOTS, and returns the number of the others, which come first. */
static size_t note_parked_slots(struct kw_worker *worker, struct kw_resp_reader reader, size_t count) {
    size_t others = 0;
    for (size_t i = 0; i < count; i++) {
        struct kw_locked_slot locked = kw_locked_slot_decode(kw_resp_take_integer(&reader));
        if (locked.is_parked) {
            kw_order_locks_note_parked_txn(worker, locked.slot);
        } else {
            others++;
        }
    }
    return others;
}

/*
 * If there are many slots, the sample starts at a different one each time. Parked slots can have other holders too, but
 * must not crowd out the rest, so half of the samples skip them.
 */
static void on_slots(struct kw_internal_call *own, char *text, size_t len) {
    struct sweep *sweep = KW_CONTAINER_OF(own, struct sweep, call);
    struct kw_resp_reader reader = kw_resp_reader_over(text ? text : "", len);
    size_t count = kw_resp_take_array(&reader), others = note_parked_slots(sweep->scheduler->worker, reader, count);
    if (others > 0 && sweep->scheduler->sweeps % 2) count = others;
    size_t first = count > MAX_SAMPLED_SLOTS ? sweep->scheduler->sweep_us % (count - MAX_SAMPLED_SLOTS + 1) : 0;
    for (size_t i = 0; i < count && sweep->slot_count < MAX_SAMPLED_SLOTS; i++) {
        uint16_t slot = kw_locked_slot_decode(kw_resp_take_integer(&reader)).slot;
        if (i >= first) sweep->slots[sweep->slot_count++] = slot;
    }
    kw_free(text);
    if (sweep->slot_count == 0 || !kw_mailbox_call(&sweep->scheduler->worker->mailbox, sample_locks, sweep))
        kw_free(sweep);
}

static void sweep_node(struct kw_txn_scheduler *scheduler, struct kw_node *node) {
    struct kw_link *link = kw_link_pool_pick_for_sweep(node, SWEEP_US);
    if (!link) return;
    struct sweep *sweep = kw_malloc(sizeof(*sweep));
    *sweep = (struct sweep){.call = {.on_reply = on_slots}, .scheduler = scheduler, .start_us = scheduler->sweep_us};
    if (kw_internal_request_call(link, &sweep->call, "KW.SLOTS 300")) kw_free(sweep);
}

/* Locks can outlive the setting that allowed them, so this continues at a low rate when locking is off. */
void kw_txn_lock_sweep_tick(struct kw_txn_scheduler *scheduler) {
    struct kw_worker *worker = scheduler->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    if (now_us - scheduler->sweep_us < (worker->server->may_lock ? SWEEP_US : IDLE_SWEEP_US)) return;
    scheduler->sweep_us = now_us;
    scheduler->sweeps++;
    for (struct kw_node *node = worker->nodes; node; node = node->next) sweep_node(scheduler, node);
}
