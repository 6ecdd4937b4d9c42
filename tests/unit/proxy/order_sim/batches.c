/*
 * Takes the place of proxy/batch/ and of the nodes' queues. A batch takes effect at its commit, as one step, and its
 * replies arrive slot by slot. Different batches commit in any order.
 */
#include "tests/unit/proxy/order_sim/sim.h"

static unsigned keys_of(const struct member *member) {
    return member->op->kind == TXN ? member->op->keys : member->op->keys & keys_of_slot(member->slot);
}

/* ---- forming.c */

static bool can_serve(const struct kw_request *req) {
    if (kw_order_loss_is_pending(req) || req->order.awaits_ask) return false;
    const struct member member = {.op = clients_op_of(req), .slot = req->plan.slot};
    for (int slot = 0; slot < SLOTS; slot++) {
        if (!(keys_of(&member) & keys_of_slot(slot))) continue;
        if (nodes_is_down(sim.routes[slot]) || kw_routing_is_open(&sim.worker->routes, slot)) return false;
    }
    return true;
}

static struct batch *find_batch(enum batch_state state) {
    for (struct batch *batch = sim.queued; batch < sim.queued + MAX_BATCHES; batch++) {
        if (batch->state == state) return batch;
    }
    return NULL;
}

static void hold_back(const struct kw_order_step *step, struct kw_request *obstacle) {
    if (step->previous) return;
    if (!step->req->parent) {
        kw_order_batch_exclude(step->req, false);
        return;
    }
    kw_order_batch_defer(step->req, step->last);
    kw_request_reply_error(sim.worker, obstacle, "TRYAGAIN The slot is not available");
}

bool batches_join(const struct kw_order_step *step) {
    bool is_bound = step->previous && !step->previous->order.is_committed;
    struct batch *batch = is_bound ? (struct batch *)step->previous->batch : find_batch(FORMING);
    bool runs_alone = step->req->order.aborts > 0 && !step->req->order.txn;
    if (is_bound && (batch->state != FORMING || runs_alone)) return false;
    unsigned count = 0;
    for (struct kw_request *req = step->req; req != step->last->order.next; req = req->order.next, count++) {
        if (can_serve(req)) continue;
        hold_back(step, req);
        return false;
    }
    struct op *op = clients_op_of(step->req);
    sim_check(count == (is_split(op) ? 2 : 1), op, "a batch has only a part of a command");
    sim_check(!(op->flags & KW_REQF_CACHED && op->flags & KW_REQF_READONLY), op, "a batch has a tracked read");
    if (!batch || (!is_bound && sim_random(4) == 0)) batch = find_batch(UNUSED);
    KW_ASSERT(batch);
    batch->state = FORMING;
    coverage.batches_overlapped += step->previous && !is_bound;
    sim_trace(op, "joins batch %d", (int)(batch - sim.queued));
    for (struct kw_request *req = step->req; req != step->last->order.next; req = req->order.next) {
        kw_order_batch_add(req, (struct kw_batch *)batch);
        batch->members[batch->count++] = (struct member){.op = op, .req = req, .slot = req->plan.slot};
    }
    return true;
}

/* ---- members.c */

enum obstacle { NO_OBSTACLE, STALL, LOCK, OUTAGE };

static enum obstacle find_obstacle(const struct member *member) {
    for (int key = 0; key < SLOTS * KEYS_PER_SLOT; key++) {
        if (!(keys_of(member) & 1U << key)) continue;
        const struct slot *slot = &sim.slots[key / KEYS_PER_SLOT];
        const struct node *node = &sim.nodes[slot->owner];
        if (sim_now_us() < node->stalled_until_us) return STALL;
        if (sim_now_us() < sim.locked_until_us[key]) return LOCK;
        if (slot->target != NO_NODE || sim_now_us() < node->unavailable_until_us) return OUTAGE;
    }
    return NO_OBSTACLE;
}

static void exclude(struct kw_request *req, enum obstacle obstacle) {
    if (obstacle == LOCK && kw_order_batch_retry_txn(req)) {
        coverage.retried_txns++;
        return;
    }
    kw_order_batch_exclude(req, obstacle == LOCK);
    if (req->parent) kw_request_reply_error(sim.worker, req, "TRYAGAIN A node has refused the command");
    if (obstacle != OUTAGE || sim_random(4) > 0) return;
    if (kw_order_loss_decide_batched(req, true, false) == KW_LOSS_RESEND) return;
    kw_request_reply_error(sim.worker, req, "TRYAGAIN The node was lost");
    kw_order_retry_give_up(req);
}

static void abort_batch(struct batch *batch) {
    coverage.batches_aborted++;
    for (struct member *member = batch->members; member < batch->members + batch->count; member++) {
        if (member->req) kw_order_batch_return(member->req);
    }
    for (struct member *member = batch->members; member < batch->members + batch->count; member++) {
        enum obstacle obstacle = find_obstacle(member);
        if (member->req && !member->req->order.must_fail && obstacle != NO_OBSTACLE) exclude(member->req, obstacle);
    }
    batch->state = UNUSED;
    batch->count = 0;
}

static void commit(struct batch *batch) {
    batch->state = COMMITTED;
    for (struct member *member = batch->members; member < batch->members + batch->count; member++) {
        bool is_later_part = member > batch->members && member[-1].op == member->op;
        member->run = is_later_part ? member[-1].run : nodes_apply(member->op, sim.slots[member->op->slot].owner);
        if (member->req) kw_order_batch_note_commit(member->req);
    }
}

static void decide(struct batch *batch) {
    bool must_abort = sim_random(8) == 0; /* a newer batch has overtaken it */
    for (const struct member *member = batch->members; member < batch->members + batch->count; member++) {
        enum obstacle obstacle = find_obstacle(member);
        if (obstacle == STALL) return;
        must_abort |= obstacle != NO_OBSTACLE;
    }
    if (must_abort)
        abort_batch(batch);
    else
        commit(batch);
}

static void complete(struct member *member, uint64_t run) {
    struct kw_request *req = member->req;
    member->req = NULL;
    kw_order_queue_remove(req);
    clients_complete(req, run);
}

static void deliver(struct batch *batch, int slot) {
    bool has_members = false;
    for (struct member *member = batch->members; member < batch->members + batch->count; member++) {
        if (member->req && member->op->slot == slot) {
            kw_request_clear_reply(sim.worker, member->req);
            member->req->reply_type = '+';
            complete(member, member->run);
        }
        has_members |= member->req != NULL;
    }
    if (has_members) return;
    batch->state = UNUSED;
    batch->count = 0;
}

void batches_advance(void) {
    for (struct batch *batch = sim.queued; batch < sim.queued + MAX_BATCHES; batch++) {
        if (batch->state == UNUSED || sim_random(3) > 0) continue;
        if (batch->state == FORMING)
            batch->state = STARTED;
        else if (batch->state == STARTED)
            decide(batch);
        else
            deliver(batch, (int)sim_random(SLOTS));
    }
}

void batches_expire(uint64_t timeout_us) {
    for (struct batch *batch = sim.queued; batch < sim.queued + MAX_BATCHES; batch++) {
        for (struct member *member = batch->members; member < batch->members + batch->count; member++) {
            struct kw_request *req = member->req;
            if (!req || batch->state != STARTED || !kw_order_deadline_has_expired(req, sim_now_us(), timeout_us))
                continue;
            kw_request_reply_error(sim.worker, req, "INDOUBT");
            kw_order_outage_note_timeout(req->pipeline);
            kw_order_push_fail_waiting(req);
            complete(member, 0);
        }
    }
}
