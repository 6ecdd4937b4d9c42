/* Plans commands as proxy/dispatch/ does, and checks the invariants of proxy/order/order.h on their history. */
#include <stdio.h>
#include <string.h>

#include "base/resp/command.h"
#include "tests/unit/proxy/order_sim/sim.h"

/* The frames are real, because proxy/order/ compares their keys. Each format takes two key names. */
static const struct {
    const char *name, *format;
    unsigned key_count, weight;
    uint32_t flags;
} kinds[OP_KINDS] = {
    [GET] = {"get", "GET %s", 1, 8, KW_REQF_READONLY},
    [SET] = {"set", "SET %s 1", 1, 12, 0},
    [PUSH] = {"lpush", "LPUSH %s 1", 1, 2, 0},
    [SPLIT_READ] = {"mget", "MGET %s %s", 2, 3, KW_REQF_READONLY},
    [MGET] = {"mget", "MGET %s %s", 2, 3, KW_REQF_READONLY | KW_REQF_MULTIKEY},
    [MSET] = {"mset", "MSET %s 1 %s 1", 2, 4, KW_REQF_MULTIKEY},
    [LMOVE] = {"lmove", "LMOVE %s %s LEFT LEFT", 2, 3, KW_REQF_MULTIKEY},
    [MULTI] = {"exec", "MSET %s 1 %s 1", 2, 2, KW_REQF_MULTIKEY | KW_REQF_STORES},
    [GUARDED_SCRIPT] = {"eval", "EVAL text 1 %s", 1, 2, KW_REQF_SCRIPT | KW_REQF_STORES | KW_REQF_MULTIKEY},
    [FUNCTION] = {"fcall", "FCALL name 1 %s", 1, 1, KW_REQF_SCRIPT | KW_REQF_STORES | KW_REQF_MULTIKEY},
    [PUBLISH] = {"publish", "PUBLISH channel message", 0, 2, KW_REQF_PUBLISH},
    [FLUSH] = {"flushall", "FLUSHALL", 0, 1, KW_REQF_ANY_SLOT},
    [POP] = {"blpop", "BLPOP %s 0", 1, 1, KW_REQF_EXCLUSIVE | KW_REQF_UNBOUNDED},
    [TXN] = {"exec", "MSET %s 1 %s 1", 2, 4, KW_REQF_LOCAL | KW_REQF_STORES},
};

static bool is_read(const struct op *op) {
    return kinds[op->kind].flags & KW_REQF_READONLY;
}

/* ---- Commands */

static enum op_kind random_kind(int client) {
    unsigned total = 0;
    for (int kind = 0; kind < OP_KINDS; kind++) total += kinds[kind].weight;
    enum op_kind kind = 0;
    for (unsigned left = sim_random(total); left >= kinds[kind].weight; kind++) left -= kinds[kind].weight;
    if (kind == SPLIT_READ && sim.is_strict[client]) kind = TXN;
    return kind == TXN && sim.module == NO_MODULE ? MSET : kind;
}

static struct kw_request *new_request(const struct op *op, const struct kw_str *frame) {
    const char *name = kinds[op->kind].name;
    struct kw_request *req = kw_request_new(sim.worker);
    req->pipeline = &sim.pipelines[op->client];
    req->start_us = sim_now_us();
    req->plan.cmd = kw_command_lookup(name, strlen(name));
    req->plan.flags = kinds[op->kind].flags;
    if (sim.is_strict[op->client]) req->plan.flags |= KW_REQF_STRICT;
    req->plan.slot = (int16_t)op->slot;
    req->plan.skipped_replies = op->kind == MULTI ? 2 : 0;
    req->plan.ns = sim.has_database && op->slot == 0;
    if (op->kind == GUARDED_SCRIPT || op->kind == FUNCTION)
        kw_order_bundle_require(req, op->kind == GUARDED_SCRIPT, op->kind == FUNCTION);
    KW_ASSERT(req->plan.cmd && kw_request_copy_frame(sim.worker, req, frame->data, frame->len) == 0);
    return req;
}

static void send_flush(struct op *op, const struct kw_str *frame) {
    op->req->group = kw_request_group_new(1, 0);
    op->pending_parts = NODES;
    for (int node = 0; node < NODES; node++) {
        struct kw_request *part = new_request(op, frame);
        part->parent = op->req;
        part->attempt.target = (struct kw_node *)&sim.nodes[node];
        driver_send(part);
    }
}

static void send_split_read(struct op *op) {
    struct kw_request_group *group = op->req->group = kw_request_group_new(2, 0);
    group->is_split = true;
    unsigned count = 0;
    for (int key = 0; key < SLOTS * KEYS_PER_SLOT; key++) {
        if (!(op->keys & 1U << key)) continue;
        struct kw_str frame = {0};
        kw_resp_command(&frame, "MGET k%d", key);
        struct kw_request *part = group->parts[count++] = new_request(op, &frame);
        part->parent = op->req;
        part->plan.slot = (int16_t)(key / KEYS_PER_SLOT);
        part->plan.ns = sim.has_database && part->plan.slot == 0;
        driver_send(part);
        kw_str_deinit(&frame);
    }
}

static void send_txn(struct op *op) {
    op->txn = (struct kw_order_txn){.slots = op->txn_slots, .may_merge = sim_random(4) > 0};
    op->txn.follows_all = sim_random(8) == 0;
    for (int slot = 0; slot < SLOTS; slot++) {
        if (op->keys & keys_of_slot(slot)) op->txn_slots[op->txn.slot_count++] = (uint16_t)slot;
    }
    kw_order_txn_add(op->req, &op->txn);
}

/* A split read looks for later commands in the reply queue. Here, they stay in it until the end of the run. */
static void enqueue(struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    *(pipeline->queue_tail ? &pipeline->queue_tail->queue_next : &pipeline->queue_head) = req;
    pipeline->queue_tail = req;
}

static void issue(int client, int slot) {
    struct op *op = &sim.ops[client][sim.issued[client]++];
    *op = (struct op){.kind = random_kind(client), .client = client, .slot = slot};
    if (op->kind == FLUSH) op->slot = -1;
    char names[2][8] = {""};
    for (unsigned i = 0; i < kinds[op->kind].key_count; i++) {
        if ((op->kind == TXN || op->kind == SPLIT_READ) && i > 0)
            slot = (slot + 1 + (int)sim_random(SLOTS - 1)) % SLOTS;
        unsigned key = (unsigned)slot * KEYS_PER_SLOT + sim_random(KEYS_PER_SLOT);
        snprintf(names[i], sizeof(names[i]), "k%c", '0' + key);
        op->keys |= 1U << key;
    }
    struct kw_str frame = {0};
    kw_resp_command(&frame, kinds[op->kind].format, names[0], names[1]);
    op->req = new_request(op, &frame);
    enqueue(op->req);
    sim_trace(op, "arrives: %s %s %s", kinds[op->kind].name, names[0], names[1]);
    if (op->kind == FLUSH)
        send_flush(op, &frame);
    else if (op->kind == SPLIT_READ)
        send_split_read(op);
    else if (op->kind == TXN)
        send_txn(op);
    else
        driver_send(op->req);
    kw_str_deinit(&frame);
}

/* The session reads nothing after a request for a private link until its reply. */
static bool is_on_hold(int client) {
    if (sim.issued[client] == 0) return false;
    const struct op *last = &sim.ops[client][sim.issued[client] - 1];
    return last->kind == POP && last->status == PENDING;
}

void clients_issue(int client) {
    int favorite_slot = (int)sim_random(SLOTS);
    for (unsigned left = 1 + sim_random(8); left > 0; left--) {
        if (sim.issued[client] == OPS_PER_CLIENT || is_on_hold(client)) return;
        issue(client, sim_random(3) ? favorite_slot : (int)sim_random(SLOTS));
    }
}

/* ---- Replies */

struct op *clients_op_of(const struct kw_request *req) {
    struct op *op = sim.ops[req->pipeline - sim.pipelines];
    while (op->req != (req->parent ? req->parent : req)) op++;
    return op;
}

static enum op_status judge_error(const struct op *op, const struct kw_request *req) {
    sim_check(req->reply.bytes > 0, op, "a request has failed without an error");
    sim_check(!kw_request_has_error(req, "MOVED") && !kw_request_has_error(req, "ASK"), op, "a client got a redirect");
    sim_check(!sim.has_only_locks, op, "a request has failed although all locks were brief");
    return kw_request_has_error(req, "INDOUBT") ? IN_DOUBT : FAILED;
}

static void free_request(struct kw_request *req) {
    req->order.txn = NULL; /* it is part of the op */
    kw_request_free(sim.worker, req);
}

/* Returns true if this was the last part, and the read does not start over. */
static bool complete_read_part(struct op *op, const struct kw_request *part, uint64_t run) {
    op->slot_runs[part->plan.slot] = run;
    if (!run) op->status = FAILED;
    if (--op->req->group->pending > 0) return false;
    if (!kw_order_split_read_try_restart(op->req)) return true;
    sim_trace(op, "starts over");
    coverage.restarts++;
    op->first_run = op->last_run = 0;
    return false;
}

void clients_complete(struct kw_request *req, uint64_t run) {
    struct op *op = clients_op_of(req);
    enum op_status status = run ? SUCCEEDED : judge_error(op, req);
    sim_trace(op, "%s", status == SUCCEEDED ? "succeeds" : status == FAILED ? "fails" : "is in doubt");
    kw_request_set_state(req, KW_REQ_DONE); /* aborts on a second reply */
    if (run && (!op->first_run || run < op->first_run)) op->first_run = run;
    if (run > op->last_run) op->last_run = run;
    if (op->kind == SPLIT_READ) {
        if (!complete_read_part(op, req, run)) return;
    } else if (req->parent) {
        free_request(req);
        if (status != SUCCEEDED) op->status = IN_DOUBT; /* other parts may run */
        if (--op->pending_parts > 0) return;
    }
    if (op->status == PENDING) op->status = status;
    op->req = NULL;
    sim.replies++;
}

/* ---- The history */

static void check_runs(const struct op *op) {
    unsigned total = 0;
    for (int node = 0; node < NODES; node++) {
        total += op->runs[node];
        if (op->kind == FLUSH) sim_check(op->runs[node] <= 1, op, "a node has flushed twice");
    }
    if (is_read(op) || op->kind == FLUSH) return;
    sim_check(total <= 1, op, "a write has run twice");
    if (op->status == SUCCEEDED) sim_check(total > 0, op, "a write has succeeded, but is missing");
    if (op->status == FAILED) sim_check(total == 0, op, "a write has run, but its error denies that");
}

static bool stores(const struct op *op) {
    return op->kind == SET || op->kind == MSET || kinds[op->kind].flags & KW_REQF_STORES;
}

static bool must_precede(const struct op *first, const struct op *second) {
    if (sim.is_strict[first->client]) return true;
    bool pushes = second->kind == PUSH || second->kind == LMOVE;
    if (pushes && stores(first) && first->slot != second->slot) return true;
    if (first->kind == FLUSH || second->kind == FLUSH) return sim.module != NO_MODULE;
    /* A read cannot tell whether an earlier read or message has run. */
    if ((is_read(first) || first->kind == PUBLISH) && is_read(second)) return false;
    if (first->keys & second->keys) return true;
    if (second->kind == PUBLISH && first->kind != PUBLISH && !is_read(first)) return true;
    /* The server's own rejections can reorder different keys of a slot, but those of the module cannot. */
    return sim.has_only_locks && first->slot == second->slot;
}

static bool has_run_before(const struct op *first, const struct op *second) {
    if (first->kind != SPLIT_READ && second->kind != SPLIT_READ) return first->last_run < second->first_run;
    if (first->kind == FLUSH || second->kind == FLUSH) return first->last_run < second->first_run;
    /* Each part of a split read has its own place in the order of its key. */
    for (int slot = 0; slot < SLOTS; slot++) {
        if (!(first->keys & second->keys & keys_of_slot(slot))) continue;
        uint64_t first_run = first->kind == SPLIT_READ ? first->slot_runs[slot] : first->last_run;
        uint64_t second_run = second->kind == SPLIT_READ ? second->slot_runs[slot] : second->first_run;
        if (first_run > second_run) return false;
    }
    return true;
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
    const struct kw_order_queue *queue = &sim.pipelines[client].order;
    sim_check(!queue->head && queue->parked + queue->multikey + queue->writes + queue->waiting_index == 0, NULL,
              "an empty queue has counts");
    for (int kind = 0; kind < KW_WRITE_KINDS; kind++)
        sim_check(queue->writes_by_kind[kind] == 0, NULL, "an empty queue has counts");
    for (struct kw_request *req = sim.pipelines[client].queue_head, *next; req; req = next) {
        next = req->queue_next;
        free_request(req);
    }
}

void clients_check_history(void) {
    for (int client = 0; client < CLIENTS; client++) check_client(client);
}
