/* Starts commands as proxy/dispatch/ does, with the proxy's own functions where they need no session. */
#include <stdio.h>
#include <string.h>

#include "base/resp/command.h"
#include "proxy/core/consistency.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/enqueue.h"
#include "tests/unit/proxy/order_sim/sim.h"

/*
 * The frames are real, because proxy/order/ compares their keys. Each format takes two key names. `flags` are those
 * that the planning of a call adds to the command's own.
 */
static const struct {
    const char *name, *format;
    unsigned key_count, weight;
    uint32_t flags;
} kinds[OP_KINDS] = {
    [GET] = {"get", "GET %s", 1, 16, 0},
    [CURSOR] = {"hscan", "HSCAN %s 0", 1, 1, KW_REQF_RUN},
    [SET] = {"set", "SET %s 1", 1, 24, 0},
    [PUSH] = {"lpush", "LPUSH %s 1", 1, 4, 0},
    [SPLIT_READ] = {"mget", "MGET %s %s", 2, 6, 0},
    [MGET] = {"mget", "MGET %s %s", 2, 6, KW_REQF_MULTIKEY},
    [MSET] = {"mset", "MSET %s 1 %s 1", 2, 8, KW_REQF_MULTIKEY},
    [SPLIT_WRITE] = {"mset", "MSET %s 1 %s 1", 2, 4, 0},
    [LMOVE] = {"lmove", "LMOVE %s %s LEFT LEFT", 2, 6, KW_REQF_MULTIKEY},
    [MULTI] = {"exec", "MSET %s 1 %s 1", 2, 4, KW_REQF_MULTIKEY | KW_REQF_STORES},
    [PUSHING_MULTI] = {"exec", "LPUSH %s 1", 1, 1, KW_REQF_MULTIKEY | KW_REQF_PUSHES},
    [WATCHED_MULTI] = {"exec", "SET %s 1", 1, 1, KW_REQF_EXCLUSIVE | KW_REQF_WATCH | KW_REQF_STORES},
    [GUARDED_SCRIPT] = {"eval", "EVAL text 1 %s", 1, 4, KW_REQF_STORES | KW_REQF_MULTIKEY},
    [CACHED_SCRIPT] = {"evalsha", "EVALSHA digest 1 %s", 1, 2, KW_REQF_STORES | KW_REQF_EVALSHA | KW_REQF_READS_TIME},
    [WRAPPED_SCRIPT] = {"eval", "EVAL text 1 %s", 1, 1, KW_REQF_STORES | KW_REQF_WRAPPED_SCRIPT},
    [FUNCTION] = {"fcall", "FCALL name 1 %s", 1, 2, KW_REQF_STORES | KW_REQF_MULTIKEY},
    [PUBLISH] = {"publish", "PUBLISH channel message", 0, 4, KW_REQF_PUBLISH},
    [POP] = {"blpop", "BLPOP %s 0", 1, 2, KW_REQF_EXCLUSIVE | KW_REQF_UNBOUNDED},
    [TXN] = {"exec", "MSET %s 1 %s 1", 2, 8, KW_REQF_LOCAL | KW_REQF_STORES},
    [FLUSH] = {"flushall", "FLUSHALL", 0, 2, 0},
    [FLUSH_IN_STEPS] = {"flushdb", "FLUSHDB", 0, 1, KW_REQF_STEPS},
    [ADMIN_BROADCAST] = {"bgrewriteaof", "BGREWRITEAOF", 0, 1, 0},
    [LOCAL_IMMEDIATE] = {"ping", "PING", 0, 1, KW_REQF_LOCAL},
    [LOCAL_IDLE] = {"info", "INFO", 0, 1, KW_REQF_LOCAL},
    [LOCAL_ALONE] = {"save", "SAVE", 0, 1, KW_REQF_LOCAL},
};

static const struct kw_command *command_of(const struct op *op) {
    const struct kw_command *cmd = kw_command_lookup(kinds[op->kind].name, strlen(kinds[op->kind].name));
    KW_ASSERT(cmd);
    return cmd;
}

/* The samples for `keyway-cli advice` need a session. */
bool __wrap_kw_order_costs_is_due(void);
bool __wrap_kw_order_costs_is_due(void) {
    return false;
}

/* ---- Commands */

static enum op_kind random_kind(int client) {
    unsigned total = 0;
    for (int kind = 0; kind < OP_KINDS; kind++) total += kinds[kind].weight;
    enum op_kind kind = 0;
    for (unsigned left = sim_random(total); left >= kinds[kind].weight; kind++) left -= kinds[kind].weight;
    bool is_strict = kw_consistency_is_strict(&sim.pipelines[client]);
    bool may_split = kw_order_batch_is_available(sim.worker) && !sim.pipelines[client].tracking;
    if (kind == SPLIT_WRITE && !is_strict) kind = MSET;
    if ((kind == SPLIT_READ || kind == SPLIT_WRITE) && is_strict && !may_split) kind = TXN;
    bool needs_module = kind == TXN || kind == WRAPPED_SCRIPT;
    return needs_module && sim.module == NO_MODULE ? MSET : kind;
}

static struct kw_request *new_request(const struct op *op, int slot, const struct kw_str *frame) {
    struct kw_request *req = kw_request_new(sim.worker);
    req->start_us = sim_now_us();
    req->plan.cmd = command_of(op);
    req->plan.flags = kw_request_flags_of(req->plan.cmd);
    req->plan.slot = (int16_t)slot;
    req->plan.ns = sim.has_database && slot == 0;
    if (sim.durable == DURABLE_FAMILY && slot == DURABLE_SLOT) req->plan.durability.in_sync = true;
    KW_ASSERT(kw_request_copy_frame(sim.worker, req, frame->data, frame->len) == 0);
    return req;
}

static struct kw_request *new_part(const struct op *op, int slot, const struct kw_str *frame) {
    struct kw_request *part = new_request(op, slot, frame);
    part->pipeline = op->req->pipeline;
    part->parent = op->req;
    part->plan.flags |= op->req->plan.flags & KW_REQF_STRICT;
    return part;
}

void clients_broadcast(struct op *op) {
    struct kw_str frame = {0};
    kw_frame_append_to(&op->req->frame, &frame);
    op->req->group = kw_request_group_new(1, 0);
    op->req->start_us = sim_now_us();
    op->pending_parts = NODES;
    for (int node = 0; node < NODES; node++) {
        struct kw_request *part = new_part(op, -1, &frame);
        part->plan.flags |= KW_REQF_ANY_SLOT | KW_REQF_SHARD | (op->kind == ADMIN_BROADCAST ? KW_REQF_ADMIN : 0);
        part->attempt.target = (struct kw_node *)&sim.nodes[node];
        driver_send(part);
    }
    kw_str_deinit(&frame);
}

static void send_split(struct op *op) {
    struct kw_request_group *group = op->req->group = kw_request_group_new(2, 0);
    group->is_split = true;
    unsigned count = 0;
    for (int key = 0; key < SLOTS * KEYS_PER_SLOT; key++) {
        if (!(op->keys & 1U << key)) continue;
        struct kw_str frame = {0};
        kw_resp_command(&frame, op->kind == SPLIT_READ ? "MGET k%d" : "MSET k%d 1", key);
        group->parts[count++] = new_part(op, key / KEYS_PER_SLOT, &frame);
        kw_str_deinit(&frame);
    }
    for (unsigned i = 0; i < count; i++) driver_send(group->parts[i]);
}

static void send_txn(struct op *op) {
    op->txn = (struct kw_order_txn){.slots = op->txn_slots, .may_merge = sim_random(4) > 0};
    op->txn.follows_all = sim_random(8) == 0;
    for (int slot = 0; slot < SLOTS; slot++) {
        if (op->keys & keys_of_slot(slot)) op->txn_slots[op->txn.slot_count++] = (uint16_t)slot;
    }
    kw_order_txn_add(op->req, &op->txn);
}

/* Returns the frame, and chooses the keys for it. */
static struct kw_str write_frame(struct op *op) {
    char names[2][8] = {""};
    int slot = op->slot;
    for (unsigned i = 0; i < kinds[op->kind].key_count; i++) {
        if ((op->kind == TXN || is_split(op)) && i > 0) slot = (slot + 1 + (int)sim_random(SLOTS - 1)) % SLOTS;
        unsigned key = (unsigned)slot * KEYS_PER_SLOT + sim_random(KEYS_PER_SLOT);
        snprintf(names[i], sizeof(names[i]), "k%c", '0' + key);
        op->keys |= 1U << key;
    }
    struct kw_str frame = {0};
    kw_resp_command(&frame, kinds[op->kind].format, names[0], names[1]);
    sim_trace(op, "arrives: %s %s %s", kinds[op->kind].name, names[0], names[1]);
    return frame;
}

static void plan(struct op *op) {
    struct kw_str frame = write_frame(op);
    struct kw_request *req = op->req = new_request(op, op->slot, &frame);
    kw_str_deinit(&frame);
    req->plan.flags |= kinds[op->kind].flags;
    if (op->kind == GUARDED_SCRIPT || op->kind == FUNCTION)
        kw_order_bundle_require(req, op->kind == GUARDED_SCRIPT, op->kind == FUNCTION);
    kw_request_enqueue(&sim.pipelines[op->client], req);
    if (op->kind == MULTI || op->kind == PUSHING_MULTI || op->kind == WATCHED_MULTI) {
        req->plan.skipped_replies = 2;
        kw_durable_mark(sim.worker, req); /* as multi/multi.c does, because EXEC itself is no write */
    }
    bool may_batch = op->kind == MULTI || op->kind == PUSHING_MULTI || op->kind == CACHED_SCRIPT || op->kind == TXN;
    if (may_batch && req->plan.flags & KW_REQF_STRICT && sim_random(4) > 0) req->plan.flags |= KW_REQF_BATCHABLE;
    op->arrival_effect = sim.effects;
    op->flags = req->plan.flags;
    coverage.flags |= op->flags;
}

static void start(struct op *op) {
    plan(op);
    if (op->kind == FLUSH_IN_STEPS || op->kind == LOCAL_ALONE)
        op->awaits_step = true;
    else if (is_broadcast(op))
        clients_broadcast(op);
    else if (is_local(op))
        clients_complete(op->req, ++sim.effects);
    else if (is_split(op))
        send_split(op);
    else if (op->kind == TXN)
        send_txn(op);
    else
        driver_send(op->req);
}

/* Returns false if the command must wait. The session then tries the same one again. */
static bool try_start(struct op *op) {
    struct kw_pipeline *pipeline = &sim.pipelines[op->client];
    bool is_forwarded = !is_local(op) && !is_broadcast(op);
    enum kw_order_gate_runner runner = is_local(op) ? KW_GATE_LOCAL : KW_GATE_BROADCAST;
    if (!is_forwarded && kw_order_gate_must_wait(pipeline, command_of(op), runner)) return false;
    sim.issued[op->client]++;
    start(op);
    if (!is_forwarded) kw_order_gate_note_started(pipeline, command_of(op), runner);
    return true;
}

void clients_issue(int client) {
    int favorite_slot = (int)sim_random(SLOTS);
    bool reads_mostly = sim_random(4) == 0;
    for (unsigned left = 1 + sim_random(8); left > 0; left--) {
        sim.pipelines[client].has_more_input = left > 1 && sim_random(4) > 0;
        if (sim.issued[client] == OPS_PER_CLIENT || kw_order_gate_is_closed(&sim.pipelines[client])) return;
        struct op *op = &sim.ops[client][sim.issued[client]];
        if (!op->has_waited) {
            int slot = sim_random(3) ? favorite_slot : (int)sim_random(SLOTS);
            *op = (struct op){.kind = random_kind(client), .client = client, .slot = slot};
            if (reads_mostly && op->kind == SET) op->kind = GET;
            if (is_local(op) || is_broadcast(op)) op->slot = -1;
        }
        if (try_start(op)) continue;
        op->has_waited = true;
        coverage.gate_waits++;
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

/* Returns true if this was the last part, and the command does not start over. */
static bool complete_part(struct op *op, const struct kw_request *part, enum op_status status, uint64_t run) {
    op->slot_runs[part->plan.slot] = run;
    if (!run && op->status != IN_DOUBT) op->status = status;
    if (--op->req->group->pending > 0) return false;
    if (!kw_order_split_read_try_restart(op->req)) return true;
    sim_trace(op, "starts over");
    coverage.restarts++;
    op->first_run = op->last_run = 0;
    return false;
}

/* As request/reply/reply_queue.c does. */
static void emit_ready(struct kw_pipeline *pipeline) {
    for (struct kw_request *req; (req = pipeline->queue_head) && req->state == KW_REQ_DONE;) {
        pipeline->queue_head = req->queue_next;
        if (!pipeline->queue_head) pipeline->queue_tail = NULL;
        if (req->plan.flags & KW_REQF_EXCLUSIVE) kw_order_gate_note_exclusive_end(pipeline);
        free_request(req);
        if (!pipeline->queue_head) kw_order_gate_note_idle(pipeline);
    }
}

void clients_complete(struct kw_request *req, uint64_t run) {
    struct op *op = clients_op_of(req);
    enum op_status status = run ? SUCCEEDED : judge_error(op, req);
    sim_trace(op, "%s", status == SUCCEEDED ? "succeeds" : status == FAILED ? "fails" : "is in doubt");
    kw_request_set_state(req, KW_REQ_DONE); /* aborts on a second reply */
    if (run && (!op->first_run || run < op->first_run)) op->first_run = run;
    if (run > op->last_run) op->last_run = run;
    if (is_split(op)) {
        if (!complete_part(op, req, status, run)) return;
    } else if (req->parent) {
        free_request(req);
        if (status != SUCCEEDED) op->status = IN_DOUBT; /* other parts may run */
        if (--op->pending_parts > 0) return;
    }
    if (op->status == PENDING) op->status = status;
    if (op->req->state != KW_REQ_DONE) kw_request_set_state(op->req, KW_REQ_DONE);
    op->req = NULL;
    sim.replies++;
    emit_ready(&sim.pipelines[op->client]);
}
