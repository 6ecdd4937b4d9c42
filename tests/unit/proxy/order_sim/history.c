/* Checks the invariants of proxy/order/order.h on the history of a run. */
#include <sys/param.h>

#include "tests/unit/proxy/order_sim/sim.h"

static bool is_read(const struct op *op) {
    return op->flags & KW_REQF_READONLY;
}

static void check_runs(const struct op *op) {
    unsigned total = 0;
    for (int node = 0; node < NODES; node++) {
        total += op->runs[node];
        if (is_broadcast(op)) sim_check(op->runs[node] <= 1, op, "a node has run a broadcast twice");
    }
    if (is_read(op) || is_broadcast(op) || is_local(op)) return;
    sim_check(total <= 1, op, "a write has run twice");
    if (op->status == SUCCEEDED && !op->has_vanished) sim_check(total > 0, op, "a write has succeeded, but is missing");
    if (op->status == FAILED) sim_check(total == 0, op, "a write has run, but its error denies that");
}

static bool stores(const struct op *op) {
    return op->kind == SET || op->kind == MSET || op->flags & KW_REQF_STORES;
}

/* The table in proxy/order/gate.h. */
static bool takes_turns(const struct op *first, const struct op *second) {
    if (first->flags & (KW_REQF_EXCLUSIVE | KW_REQF_STEPS) || second->flags & KW_REQF_EXCLUSIVE) return true;
    if (first->kind == LOCAL_ALONE || first->kind == ADMIN_BROADCAST) return true;
    return second->kind == LOCAL_IDLE || second->kind == LOCAL_ALONE || second->kind == ADMIN_BROADCAST;
}

static bool must_precede(const struct op *first, const struct op *second) {
    if (first->flags & second->flags & KW_REQF_STRICT) return !first->was_timed && !second->was_timed;
    if (takes_turns(first, second)) return true;
    if (is_local(first) || is_local(second)) return false;
    bool pushes = second->kind == PUSH || second->kind == LMOVE || second->kind == PUSHING_MULTI;
    if (pushes && stores(first) && first->slot != second->slot) return true;
    if (is_broadcast(first) || is_broadcast(second)) return sim.module != NO_MODULE;
    /* A read cannot tell whether an earlier read or message has run. */
    if ((is_read(first) || first->kind == PUBLISH) && is_read(second)) return false;
    if (first->keys & second->keys) return true;
    if (second->kind == PUBLISH && first->kind != PUBLISH && !is_read(first)) return true;
    /* The server's own rejections can reorder different keys of a slot, but those of the module cannot. */
    return sim.has_only_locks && first->slot == second->slot;
}

static bool has_run_before(const struct op *first, const struct op *second) {
    if (first->kind != SPLIT_READ && second->kind != SPLIT_READ) return first->last_run < second->first_run;
    if (first->slot < 0 || second->slot < 0 || takes_turns(first, second)) return first->last_run < second->first_run;
    /* Each part of a split read has its own place in the order of its key. */
    for (int slot = 0; slot < SLOTS; slot++) {
        if (!(first->keys & second->keys & keys_of_slot(slot))) continue;
        uint64_t first_run = first->kind == SPLIT_READ ? first->slot_runs[slot] : first->last_run;
        uint64_t second_run = second->kind == SPLIT_READ ? second->slot_runs[slot] : second->first_run;
        if (first_run > second_run) return false;
    }
    return true;
}

/* A place in the history is the number of the run that precedes it. */
struct places {
    uint64_t first, last;
};

/* Returns the places at which the command could have given its reply. */
static struct places find_places(const struct op *op) {
    if (!op->was_timed) return (struct places){op->last_run, op->first_run};
    struct places places = {op->arrival_effect, UINT64_MAX};
    for (const struct write *write = sim.writes; write < sim.writes + sim.write_count; write++) {
        for (int slot = 0; slot < SLOTS; slot++) {
            if (!(write->keys & op->keys & keys_of_slot(slot))) continue;
            if (write->run < (is_split(op) ? op->slot_runs[slot] : op->last_run))
                places.first = MAX(places.first, write->run);
            else
                places.last = MIN(places.last, write->run - 1);
        }
    }
    return places;
}

/* Timed reads can run in any order, if their replies are those of the right one. */
static void check_strict_replies(const struct op *ops) {
    uint64_t place = 0;
    for (const struct op *op = ops; op < ops + OPS_PER_CLIENT; op++) {
        if (op->status != SUCCEEDED || !(op->flags & KW_REQF_STRICT)) continue;
        struct places places = find_places(op);
        sim_check(place <= places.last, op, "a reply is older than an earlier one");
        if (!is_broadcast(op)) sim_check(places.first <= places.last, op, "a read is not atomic");
        place = MAX(place, places.first);
    }
}

static void check_client(int client) {
    const struct op *ops = sim.ops[client];
    for (const struct op *op = ops; op < ops + OPS_PER_CLIENT; op++) {
        check_runs(op);
        if (op->status != SUCCEEDED) continue;
        for (const struct op *earlier = ops; earlier < op; earlier++) {
            if (earlier->status != SUCCEEDED || !must_precede(earlier, op)) continue;
            if (!has_run_before(earlier, op)) sim_trace(earlier, "was overtaken");
            sim_check(has_run_before(earlier, op), op, "a request has overtaken an earlier one");
        }
    }
    check_strict_replies(ops);
    const struct kw_order_queue *queue = &sim.pipelines[client].order;
    sim_check(!queue->head && queue->parked + queue->multikey + queue->writes + queue->waiting_index == 0, NULL,
              "an empty queue has counts");
    for (int kind = 0; kind < KW_WRITE_KINDS; kind++)
        sim_check(queue->writes_by_kind[kind] == 0, NULL, "an empty queue has counts");
    sim_check(!sim.pipelines[client].queue_head && !kw_order_gate_is_closed(&sim.pipelines[client]), NULL,
              "an idle client cannot send");
}

void history_check(void) {
    for (int client = 0; client < CLIENTS; client++) check_client(client);
}
