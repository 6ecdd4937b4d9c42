/* Only AWAIT blocks, so it has a private link. All other steps share the links, and the seals, of ordinary requests. */
#include "proxy/batch/transport.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/resp.h"
#include "proxy/batch/record.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/durable.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_seed.h"

struct forget {
    struct kw_batch_id id;
    uint16_t slot;
};

/* ---- Replies */

/* Moves the strings of an array together, at the start of its text. */
static struct kw_arg join_pieces(char *text, struct kw_resp_reader *reader) {
    size_t len = 0;
    for (size_t count = kw_resp_take_array(reader); count > 0; count--) {
        struct kw_arg piece = kw_resp_take_string(reader);
        memmove(text + 1 + len, piece.data, piece.len); /* the type byte stays */
        len += piece.len;
    }
    return (struct kw_arg){text + 1, len};
}

struct kw_batch_reply kw_batch_transport_parse_reply(char *text, size_t len) {
    struct kw_batch_reply reply = {.text = text, .len = len, .status = KW_BATCH_UNAVAILABLE};
    if (!text || (text[0] != '$' && text[0] != '*')) return reply;
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    struct kw_arg bytes = text[0] == '$' ? kw_resp_take_string(&reader) : join_pieces(text, &reader);
    if (bytes.len == 0) return reply;
    reply.status = (uint8_t)bytes.data[0];
    reply.payload = (struct kw_arg){bytes.data + 1, bytes.len - 1};
    return reply;
}

static void end(struct kw_batch_step *step, enum kw_batch_delivery delivery) {
    struct kw_batch_scheduler *scheduler = step->batch->scheduler;
    struct kw_link *link = step->link;
    step->delivery = delivery;
    step->link = NULL;
    STAILQ_INSERT_TAIL(&scheduler->ended_steps, step, entry);
    if (delivery == KW_DELIVERY_LOST) kw_worker_wake(scheduler->worker); /* this may be a timer */
    if (!link || link->kind != KW_LINK_PRIVATE || kw_link_is_closing(link)) return;
    if (delivery == KW_DELIVERY_LOST)
        kw_link_close_abandoned(link);
    else
        kw_link_pool_put_private(link);
}

static void end_with_reply(struct kw_batch_step *step) {
    end(step, step->reply.text[0] == '-' ? KW_DELIVERY_REJECTED : KW_DELIVERY_REPLIED);
}

static void on_confirmed(struct kw_link *link KW_UNUSED, struct kw_request *waiter, const char *text KW_UNUSED,
                         size_t len KW_UNUSED) {
    end_with_reply(waiter->internal.context);
}

static void on_doubt(struct kw_link *link KW_UNUSED, struct kw_request *waiter, bool sent KW_UNUSED) {
    end(waiter->internal.context, KW_DELIVERY_LOST);
}

static struct kw_durability level_of(const struct kw_batch *batch) {
    if (!batch->has_writes) return (struct kw_durability){.is_auto = true};
    const struct kw_durability members = {.is_auto = true, .in_sync = true};
    return kw_durability_combine(kw_durability_of_index(batch->replicas), members);
}

/* A private link is not free before its seal has a reply. */
static bool waits_for_seal(const struct kw_batch_step *step) {
    if (step->first_read) return step->reply.status == KW_BATCH_APPLIED;
    if (step->call.verb == KW_BATCH_AWAIT) return step->batch->has_writes;
    return kw_batch_coordinator_needs_replicas(&step->batch->coordinator, step->reply.status);
}

static void on_reply(struct kw_internal_call *node_call, char *text, size_t len) {
    static const struct kw_reply_handler handler = {.reply = on_confirmed, .lost = on_doubt};
    struct kw_batch_step *step = KW_CONTAINER_OF(node_call, struct kw_batch_step, node_call);
    if (!text) {
        step->has_lost_node = kw_marks_loss_since(step->link, step->sent_us) != KW_NODE_LOSS_NONE;
        end(step, node_call->was_sent ? KW_DELIVERY_LOST : KW_DELIVERY_REJECTED);
        kw_worker_wake(step->batch->scheduler->worker);
        return;
    }
    step->reply = kw_batch_transport_parse_reply(text, len);
    if (text[0] == '-') (void)kw_node_outage_record(step->link->node, text, len);
    if (!waits_for_seal(step)) {
        end_with_reply(step);
        return;
    }
    struct kw_request *waiter =
        kw_link_seals_await(step->link, step->first_read, level_of(step->batch), &handler, step);
    waiter->internal.number = step->last_read - step->first_read;
}

void kw_batch_transport_free(struct kw_batch_step *step) {
    KW_ASSERT(step->batch->steps > 0 && !step->link);
    step->batch->steps--;
    kw_batch_clear_reply(&step->reply);
    kw_free(step);
}

/* ---- Sending */

enum { STEP_BYTES = KW_STEP_FIELDS * sizeof(uint64_t), FRAME_MAX = STEP_BYTES + 40 };

/* Writes the command for a step other than a prepare, and returns its length. */
static size_t format_step(char frame[FRAME_MAX], bool may_write, const uint64_t fields[KW_STEP_FIELDS]) {
    char *at = stpcpy(frame, may_write ? "*2\r\n$7\r\nKW.PART\r\n" : "*2\r\n$10\r\nKW.PART_RO\r\n");
    at += kw_str_format_resp_header(at, '$', STEP_BYTES);
    for (size_t i = 0; i < KW_STEP_FIELDS; i++) kw_seal_wire_put(at, i, fields[i]);
    at = mempcpy(at + STEP_BYTES, "\r\n", 2);
    return (size_t)(at - frame);
}

static size_t format_call(char frame[FRAME_MAX], const struct kw_batch *batch, const struct kw_batch_call *call) {
    const uint64_t fields[KW_STEP_FIELDS] = {
        [KW_STEP_VERB] = call->verb,
        [KW_STEP_SLOT] = batch->coordinator.parts[call->part].slot,
        [KW_STEP_TIMESTAMP] = batch->id.timestamp_us,
        [KW_STEP_ORIGIN] = batch->id.origin,
        [KW_STEP_ATTEMPT] = call->attempt,
    };
    return format_step(frame, batch->has_writes && call->verb != KW_BATCH_AWAIT, fields);
}

static struct kw_link *choose_link(struct kw_worker *worker, unsigned slot, enum kw_batch_verb verb) {
    struct kw_node *node = kw_worker_owner(worker, slot);
    if (!node || node->failed || worker->stopping) return NULL;
    return verb == KW_BATCH_AWAIT ? kw_link_pool_get_private(node, 2) : kw_link_pool_pick(node, KW_LINK_SHARED, 0);
}

static bool runs_commands(const struct kw_batch *batch, enum kw_batch_verb verb) {
    return verb == KW_BATCH_APPLY || (verb == KW_BATCH_PREPARE && batch->coordinator.flags & KW_BATCH_AT_ONCE);
}

/* A read-only part waits for the replicas only if one of its keys has a write that is not confirmed. */
static void add_reads(struct kw_batch_step *step) {
    const struct kw_batch *batch = step->batch;
    const struct kw_batch_part *part = &batch->parts[step->call.part];
    if (!runs_commands(batch, step->call.verb) || !kw_link_batch_has_seals(step->link, level_of(batch))) return;
    for (size_t i = 0; i < part->count; i++) {
        const struct kw_batch_entry *entry = kw_batch_part_entry(batch, part, i);
        if (!kw_batch_has_member(batch, entry->member)) continue;
        const struct kw_request *req = kw_batch_member_at(batch, entry->member)->req;
        if (req && !kw_durability_is_set(kw_durable_required(step->link->worker, req))) continue;
        uint32_t scope = req && !req->plan.skipped_replies ? kw_link_batch_scope(req, kw_frame_head(&req->frame))
                                                           : kw_seal_wire_slot_scope(entry->slot);
        step->last_read = kw_link_batch_add_read(step->link, scope);
        if (!step->first_read) step->first_read = step->last_read;
    }
}

/* The node knows which keys a part writes. So the step only names a scope that no read is likely to have. */
static void add_seal(struct kw_batch_step *step) {
    if (!step->batch->has_writes) {
        add_reads(step);
    } else if (step->call.verb == KW_BATCH_AWAIT) {
        kw_link_batch_force_seal(step->link); /* without a mark, which would keep that scope dirty while it blocks */
    } else {
        uint16_t slot = step->batch->coordinator.parts[step->call.part].slot;
        (void)kw_link_batch_add_write(step->link, kw_seal_wire_key_scope(slot, "", 0));
    }
}

/* Returns 0 or KW_ENOMEM. */
static int write_step(struct kw_batch_step *step) {
    const struct kw_batch *batch = step->batch;
    char frame[FRAME_MAX];
    if (batch->has_scripts && step->call.verb == KW_BATCH_APPLY) kw_script_seed_prepare(step->link, false);
    if (step->call.verb != KW_BATCH_PREPARE)
        return kw_internal_request_call_frame(step->link, frame, format_call(frame, batch, &step->call),
                                              &step->node_call);
    int err = kw_batch_record_write(batch, &batch->parts[step->call.part], step->link);
    return err ? err : kw_internal_request_call_frame(step->link, "\r\n", 2, &step->node_call);
}

static void send_once(struct kw_batch *batch, const struct kw_batch_call *call) {
    const struct forget forget = {batch->id, batch->coordinator.parts[call->part].slot};
    if (call->verb == KW_BATCH_FORGET) {
        kw_str_append(&batch->scheduler->forgets, &forget, sizeof(forget));
        return;
    }
    char frame[FRAME_MAX];
    struct kw_link *link = choose_link(batch->scheduler->worker, forget.slot, call->verb);
    if (link) (void)kw_link_send_internal(link, &kw_ignore_reply, frame, format_call(frame, batch, call));
}

void kw_batch_transport_send(struct kw_batch *batch, const struct kw_batch_call *call) {
    if (call->phase == KW_PHASE_CLEANING) {
        send_once(batch, call);
        return;
    }
    struct kw_worker *worker = batch->scheduler->worker;
    struct kw_link *link = choose_link(worker, batch->coordinator.parts[call->part].slot, call->verb);
    struct kw_batch_step *step = kw_malloc(sizeof(*step));
    *step = (struct kw_batch_step){.batch = batch,
                                   .call = *call,
                                   .node_call = {.on_reply = on_reply},
                                   .link = link,
                                   .sent_us = kw_worker_now_us(worker)};
    batch->steps++;
    if (link && write_step(step) == 0) {
        add_seal(step);
        return;
    }
    if (link) kw_link_close(link, "out of memory");
    end(step, KW_DELIVERY_REJECTED);
}

/* A paused primary would postpone them, and with them the reads on their link. */
void kw_batch_transport_send_forgets(struct kw_batch_scheduler *scheduler) {
    if (scheduler->forgets.len == 0 || kw_durable_is_handing_over(scheduler->worker)) return;
    const struct forget *forgets = (const struct forget *)scheduler->forgets.data;
    for (size_t i = 0; i < scheduler->forgets.len / sizeof(*forgets); i++) {
        const uint64_t fields[KW_STEP_FIELDS] = {[KW_STEP_VERB] = KW_BATCH_FORGET,
                                                 [KW_STEP_SLOT] = forgets[i].slot,
                                                 [KW_STEP_TIMESTAMP] = forgets[i].id.timestamp_us,
                                                 [KW_STEP_ORIGIN] = forgets[i].id.origin};
        char frame[FRAME_MAX];
        struct kw_link *link = choose_link(scheduler->worker, forgets[i].slot, KW_BATCH_FORGET);
        if (link) (void)kw_link_send_internal(link, &kw_ignore_reply, frame, format_step(frame, true, fields));
    }
    kw_str_clear(&scheduler->forgets);
}

int kw_batch_transport_send_list(struct kw_link *link, struct kw_internal_call *call) {
    const uint64_t fields[KW_STEP_FIELDS] = {[KW_STEP_VERB] = KW_BATCH_LIST};
    char frame[FRAME_MAX];
    return kw_internal_request_call_frame(link, frame, format_step(frame, false, fields), call);
}
