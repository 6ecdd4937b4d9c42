/*
 * Enforces order per client and slot. A PUBLISH also waits for the client's earlier writes to any slot. A generation
 * stamp per slot keeps a pass linear, with no allocation.
 */
#include "proxy/request/order.h"

#include <string.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/request/routing_table.h"

static bool stamped(const struct kw_worker *worker, int slot) {
    return worker->pass.stamp[slot] == worker->pass.generation;
}

void kw_order_begin(struct kw_worker *worker) {
    if (++worker->pass.generation == 0) {
        memset(worker->pass.stamp, 0, sizeof(worker->pass.stamp));
        worker->pass.generation = 1;
    }
    worker->pass.barrier = false;
    worker->pass.seen = NULL;
    worker->pass.group = NULL;
    worker->pass.write = worker->pass.txn = worker->pass.any_key = false;
    worker->pass.reading_txns = 0;
}

/* The parts of a broadcast are adjacent, so anything before the first precedes them all. */
static void note_group(struct kw_worker *worker, const struct kw_request *req) {
    if (!(req->flags & KW_REQF_ANY_SLOT) || (req->parent && worker->pass.group == req->parent)) return;
    worker->pass.group = req->parent;
    worker->pass.group_free = worker->pass.seen == NULL;
}

void kw_order_mark_later(struct kw_pipeline *pipeline) {
    struct kw_worker *worker = pipeline->worker;
    kw_order_begin(worker);
    for (struct kw_request *req = pipeline->active_tail; req; req = req->active_prev) {
        if (req->slot < 0) continue;
        if (req->state == KW_REQ_INFLIGHT) {
            worker->pass.stamp[req->slot] = worker->pass.generation;
        } else {
            req->later_inflight = stamped(worker, req->slot);
        }
    }
}

static void note_seen(struct kw_worker *worker, const struct kw_request *req) {
    note_group(worker, req);
    if (req->flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE)) worker->pass.barrier = true;
    worker->pass.seen = req;
    worker->pass.write |= kw_request_is_write(req);
    worker->pass.any_key |= req->wrapped_script;
}

void kw_order_note_inflight(struct kw_worker *worker, const struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    note_seen(worker, req);
    if (req->slot < 0) return;
    int slot = req->slot;
    if (!stamped(worker, slot)) {
        worker->pass.stamp[slot] = worker->pass.generation;
        worker->pass.link[slot] = req->link;
        worker->pass.blocked[slot] = KW_PASS_FREE;
    } else if (worker->pass.link[slot] != req->link) {
        worker->pass.blocked[slot] = KW_PASS_BLOCKED;
    }
    /* See held_by_multikey in request/send.c. */
    if (req->flags & KW_REQF_MULTIKEY && worker->pass.blocked[slot] == KW_PASS_FREE) {
        worker->pass.blocked[slot] = req->flags & KW_REQF_READONLY ? KW_PASS_READS : KW_PASS_BLOCKED;
    }
    /* A migrating slot's keys are on two nodes, so allow one request at a time. */
    if (kw_slots_is_open(worker, (unsigned)slot)) worker->pass.blocked[slot] = KW_PASS_BLOCKED;
}

void kw_order_note_waiting(struct kw_worker *worker, const struct kw_request *req) {
    note_seen(worker, req);
    if (req->slot < 0) return;
    worker->pass.stamp[req->slot] = worker->pass.generation;
    worker->pass.blocked[req->slot] = KW_PASS_BLOCKED;
}

bool kw_order_may_send(struct kw_worker *worker, const struct kw_request *req, struct kw_link **prefer) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    *prefer = NULL;
    if (req->flags & KW_REQF_ANY_SLOT) {
        note_group(worker, req);
        return worker->pass.group_free;
    }
    if (worker->pass.barrier) return false;
    if (req->flags & KW_REQF_EXCLUSIVE) return !worker->pass.seen;
    /* Subscribers may immediately read what was written before the message. */
    if (kw_request_is_message(req) && worker->pass.write) return false;
    /* A script can publish too, or use a key in any slot. */
    if (worker->pass.txn && (req->slot < 0 || req->flags & (KW_REQF_PUBLISH | KW_REQF_RUNS_SCRIPTS))) return false;
    if (req->slot < 0) return true;
    if (req->later_inflight) return false;
    if (!stamped(worker, req->slot)) return true;
    if (worker->pass.blocked[req->slot] >= KW_PASS_MERGED) return false;
    if (worker->pass.blocked[req->slot] == KW_PASS_READS && !(req->flags & KW_REQF_READONLY)) return false;
    *prefer = worker->pass.link[req->slot];
    return true;
}

bool kw_order_may_start(const struct kw_worker *worker, const uint16_t *slots, size_t count, bool is_merged) {
    if (worker->pass.barrier || worker->pass.any_key) return false;
    for (size_t i = 0; i < count; i++) {
        if (stamped(worker, slots[i]) && !(is_merged && worker->pass.blocked[slots[i]] == KW_PASS_MERGED)) return false;
    }
    return true;
}

void kw_order_note_txn(struct kw_worker *worker, const struct kw_request *req, const uint16_t *slots, size_t count,
                       bool is_merged) {
    note_seen(worker, req);
    worker->pass.txn = true;
    for (size_t i = 0; i < count; i++) {
        worker->pass.stamp[slots[i]] = worker->pass.generation;
        worker->pass.blocked[slots[i]] = is_merged ? KW_PASS_MERGED : KW_PASS_BLOCKED;
    }
}

/* Returns true if the requests share a key, or if that cannot be determined. */
static bool share_key(const struct kw_request *a, const struct kw_request *b) {
    enum { COMPARED_ARGS_MAX = 64 };
    struct kw_request_keys first, second;
    bool shared = !kw_request_keys_init(&first, a) || first.argc > COMPARED_ARGS_MAX;
    shared |= !kw_request_keys_init(&second, b) || second.argc > COMPARED_ARGS_MAX;
    for (unsigned i = 0; !shared && i < first.keys.count; i++) {
        for (unsigned k = 0; !shared && k < second.keys.count; k++)
            shared = kw_arg_same(first.argv[first.keys.pos[i]], second.argv[second.keys.pos[k]]);
    }
    kw_request_keys_deinit(&first);
    kw_request_keys_deinit(&second);
    return shared;
}

void kw_order_note_ran(struct kw_request *done) {
    for (struct kw_request *req = done->active_prev; req; req = req->active_prev) {
        if (req->state != KW_REQ_PARKED || req->slot != done->slot || req->reply.bytes == 0) continue;
        if (req->parent && req->parent == done->parent) continue; /* the same command on another shard */
        if ((req->flags & KW_REQF_READONLY) && (done->flags & KW_REQF_READONLY)) continue;
        if (share_key(req, done)) req->overtaken = true;
    }
}
