/* A command in a batch has its own reply, which can be an error, as it has in a pipeline to one server. */
#include "proxy/batch/members.h"

#include <string.h>

#include "base/error.h"
#include "base/resp/resp.h"
#include "proxy/core/outage.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/inquiry.h"
#include "proxy/request/retry/lock_retry.h"
#include "proxy/request/route/route.h"
#include "proxy/txn/jobs/batch.h"
#include "proxy/txn/placement/advice.h"
#include "proxy/upstream/link.h"

/* Returns NULL if the member has left before, or if its client is gone. */
static KW_INLINE struct kw_request *take(struct kw_batch *batch, struct kw_batch_member *member) {
    struct kw_request *req = member->req;
    if (!req) return NULL;
    KW_ASSERT(req->state == KW_REQ_BATCHED && batch->remaining > 0);
    member->req = NULL;
    batch->remaining--;
    if (KW_LIKELY(req->pipeline != NULL)) return req;
    kw_request_free(batch->scheduler->worker, req);
    return NULL;
}

static void end_guest(struct kw_batch *batch, struct kw_batch_member *member, enum kw_batch_guest_outcome outcome) {
    KW_ASSERT(batch->remaining > 0);
    member->guest->outcome = outcome;
    STAILQ_INSERT_TAIL(&batch->scheduler->ended_guests, member->guest, entry);
    member->guest = NULL;
    batch->remaining--;
}

void kw_batch_members_drop_orphans(struct kw_batch *batch) {
    KW_ASSERT(!batch->is_started);
    for (size_t i = 0; i < kw_batch_member_count(batch); i++) {
        struct kw_batch_member *member = kw_batch_member_at(batch, i);
        if (member->req && !member->req->pipeline) (void)take(batch, member);
    }
}

void kw_batch_members_commit(struct kw_batch *batch) {
    for (size_t i = 0; i < kw_batch_member_count(batch); i++) {
        struct kw_request *req = kw_batch_member_at(batch, i)->req;
        if (req && req->pipeline) kw_order_batch_note_commit(req);
    }
}

/* ---- Replies */

/* The reply queue records neither the statistics nor the other slots of a cross-slot transaction. */
static KW_NOINLINE void record_transaction(const struct kw_batch *batch, struct kw_request *req) {
    struct kw_worker *worker = batch->scheduler->worker;
    const struct kw_order_txn *txn = req->order.txn;
    uint64_t total_us = kw_worker_now_us(worker) - req->start_us;
    bool is_distributed = false;
    for (size_t i = 0; i < txn->slot_count; i++) {
        is_distributed |= worker->routes.owner[txn->slots[i]] != worker->routes.owner[txn->slots[0]];
        if (kw_request_is_read(req)) continue;
        req->pipeline->written.ranges |= kw_slot_range_bit(txn->slots[i]);
        kw_written_add_slot(&req->pipeline->written, txn->slots[i]);
    }
    worker->stats.txns++;
    worker->stats.txns_distributed += is_distributed;
    worker->stats.txn_errors += req->reply_type == '-';
    kw_stats_time(&worker->stats, req->plan.cmd, total_us);
    kw_stats_command(&worker->stats, req->plan.cmd, total_us, req->reply_type == '-');
    if (req->reply_type == '-') kw_worker_count_failed_request(worker, req);
    kw_slowlog_observe(worker, req, total_us);
    const struct kw_txn_summary summary = {.ran = true, .distributed = is_distributed, .attempts = 1};
    kw_txn_advice_sample(worker, &kw_queued_txn_of(req)->job.program, &summary, total_us);
}

static void complete_failed(const struct kw_batch *batch, struct kw_request *req) {
    if (req->order.txn) record_transaction(batch, req);
    kw_reply_queue_complete_active(batch->scheduler->worker, req);
}

static KW_NOINLINE void fail_lost(const struct kw_batch *batch, struct kw_request *req) {
    kw_request_reply_error(
        batch->scheduler->worker, req,
        kw_request_is_read(req)
            ? "TRYAGAIN The node was lost after it had run the command, and so was the reply."
            : "INDOUBT The command has committed, but its reply was lost with its node. Do not repeat it.");
    complete_failed(batch, req);
}

/* Returns 0, KW_ENOMEM, or KW_EIO if a reply is lost. */
static KW_INLINE int build_reply(const struct kw_batch *batch, const struct kw_batch_member *member,
                                 struct kw_request *req) {
    struct kw_worker *worker = batch->scheduler->worker;
    const struct kw_batch_entry *entries = kw_batch_entry_at(batch, member->first_entry);
    int err = 0;
    if (KW_UNLIKELY(req->reply.bytes > 0)) kw_request_clear_reply(worker, req);
    if (req->plan.skipped_replies) {
        char header[KW_RESP_HEADER_MAX];
        err = kw_request_append_copy(worker, &req->reply, header,
                                     kw_str_format_resp_header(header, '*', member->entry_count));
    }
    for (size_t i = 0; i < member->entry_count && !err; i++) {
        struct kw_arg reply = entries[i].reply;
        err = reply.len ? kw_request_append_copy(worker, &req->reply, reply.data, reply.len) : KW_EIO;
    }
    req->pipeline->held_bytes += req->reply.bytes;
    if (!err) req->reply_type = req->plan.skipped_replies ? '*' : entries[0].reply.data[0];
    return err;
}

/* Returns false if out of memory. */
static bool restore_names(struct kw_worker *worker, struct kw_request *req) {
    if (req->reply_type != '-') return !(req->plan.flags & KW_REQF_NAMES) || kw_reply_names_map(worker, req);
    if (req->plan.ns) kw_reply_names_map_error(worker, req);
    return true;
}

/* `sent_us` makes the member's share of the batch's time count as its own, so that a fast script does not look slow. */
static KW_INLINE void complete(struct kw_batch *batch, struct kw_batch_member *member, uint64_t sent_us) {
    struct kw_worker *worker = batch->scheduler->worker;
    struct kw_request *req = take(batch, member);
    if (!req) return;
    req->attempt.sent_us = sent_us;
    int err = build_reply(batch, member, req);
    if (KW_UNLIKELY(err == KW_EIO)) {
        fail_lost(batch, req);
        return;
    }
    req->delivery.is_own_error = true;
    req->tracking.tracked = req->tracking.has_read; /* a batch itself tracks nothing */
    if (KW_UNLIKELY(err || !restore_names(worker, req))) {
        struct kw_pipeline *pipeline = req->pipeline;
        kw_order_queue_remove(req);
        kw_request_set_state(req, KW_REQ_DONE);
        kw_pipeline_client.close(pipeline);
        return;
    }
    if (req->order.txn) record_transaction(batch, req);
    kw_order_queue_remove(req);
    kw_reply_queue_complete(worker, req);
}

static KW_INLINE struct kw_arg take_reply(struct kw_arg *rest) {
    size_t len = rest->len >= sizeof(uint32_t) ? kw_batch_wire_get32(rest->data) : SIZE_MAX;
    if (len == SIZE_MAX || len > rest->len - sizeof(uint32_t)) return *rest = (struct kw_arg){0};
    struct kw_arg reply = {rest->data + sizeof(uint32_t), len};
    *rest = (struct kw_arg){reply.data + len, rest->len - sizeof(uint32_t) - len};
    return reply;
}

static void complete_guest(struct kw_batch *batch, struct kw_batch_member *member) {
    for (size_t i = 0; i < member->entry_count; i++) {
        struct kw_arg reply = kw_batch_entry_at(batch, member->first_entry + i)->reply;
        char len[sizeof(uint32_t)];
        kw_batch_wire_put32(len, (uint32_t)reply.len);
        kw_str_append(&member->guest->replies, len, sizeof(len));
        if (reply.len > 0) kw_str_append(&member->guest->replies, reply.data, reply.len);
    }
    end_guest(batch, member, KW_GUEST_APPLIED);
}

static void deliver(struct kw_batch *batch, const struct kw_batch_part *part, struct kw_arg rest, uint64_t start_us) {
    uint64_t now_us = kw_worker_now_us(batch->scheduler->worker);
    uint64_t sent_us = now_us - (now_us - start_us) / part->count;
    for (size_t i = 0; i < part->count; i++) {
        struct kw_batch_entry *entry = kw_batch_part_entry(batch, part, i);
        struct kw_batch_member *member = kw_batch_member_at(batch, entry->member);
        entry->reply = take_reply(&rest);
        if (--member->pending > 0) continue;
        if (member->guest)
            complete_guest(batch, member);
        else
            complete(batch, member, sent_us);
    }
}

void kw_batch_members_deliver(struct kw_batch *batch, const struct kw_batch_part *part) {
    KW_ASSERT(part->is_applied && batch->coordinator.decision == KW_DECISION_COMMITTED);
    struct kw_arg payload = part->applied.payload, replies = {0};
    if (payload.len > sizeof(uint64_t))
        replies = (struct kw_arg){payload.data + sizeof(uint64_t), payload.len - sizeof(uint64_t)};
    if (part->count > 0) deliver(batch, part, replies, batch->coordinator.start_us);
}

/* ---- Aborts */

void kw_batch_members_blame(struct kw_request *part) {
    for (; part->parent; part = part->parent) part->parent->group->cause = part;
}

static enum kw_batch_refusal refusal_of(const struct kw_batch_part *part) {
    bool is_refused = part->obstacle.status == KW_BATCH_REFUSED && part->obstacle.payload.len > 0;
    return is_refused ? (uint8_t)part->obstacle.payload.data[0] : 0;
}

/* Returns true if the node has rejected the entire step, and would do so again. */
static bool has_lasting_error(const struct kw_batch_part *part) {
    const struct kw_batch_reply *reply = &part->obstacle;
    struct kw_order_redirect redirect;
    if (!reply->text || reply->text[0] != '-' || kw_key_locks_caused_error(reply->text, reply->len)) return false;
    return !kw_order_redirect_parse(reply->text, reply->len, &redirect);
}

/*
 * A part of a split command is never sent by itself, so it does not learn the reason from its node. Gives it the error
 * for its timeout. Returns false if waiting cannot help.
 */
static bool explain(const struct kw_batch *batch, const struct kw_batch_part *part, struct kw_request *req) {
    struct kw_worker *worker = batch->scheduler->worker;
    const struct kw_node *node = kw_request_node(worker, req);
    bool is_own_obstacle = !batch->has_writes || !kw_request_is_read(req);
    enum kw_batch_refusal refusal = refusal_of(part);
    if (is_own_obstacle && has_lasting_error(part)) {
        kw_request_reply_text(worker, req, part->obstacle.text, part->obstacle.len);
        return false;
    }
    if (is_own_obstacle && refusal == KW_REFUSAL_MEMORY && req->plan.cmd->flags & KW_CMD_DENYOOM) {
        kw_request_reply_error(worker, req, "OOM command not allowed when used memory > 'maxmemory'.");
        return false;
    }
    if (refusal == KW_REFUSAL_LOCKED && kw_order_locks_is_futile(req)) {
        kw_lock_retry_reply_parked(worker, req);
        return false;
    }
    if (refusal == KW_REFUSAL_MOVING)
        kw_request_reply_error(worker, req, KW_STILL_MIGRATING, req->plan.slot);
    else if (refusal && node)
        kw_lock_retry_reply_timeout(node, req);
    return true;
}

/* The commands of a batch on one shard may have run on a node that is gone, as those of a lost link may have. */
static void review_loss(const struct kw_batch *batch, const struct kw_batch_part *part, struct kw_request *req) {
    struct kw_worker *worker = batch->scheduler->worker;
    kw_order_loss_note_missing_node(req);
    if (!(batch->coordinator.flags & KW_BATCH_AT_ONCE)) return;
    bool client_has_left = kw_pipeline_client.is_disconnected(req->pipeline);
    enum kw_order_loss_decision decision = kw_order_loss_decide_batched(req, part->has_lost_node, client_has_left);
    if (decision == KW_LOSS_RESEND) return;
    kw_inquiry_reply_error(worker, req, decision);
    kw_order_retry_give_up(req);
}

static bool has_met_others(const struct kw_batch_part *part) {
    if (part->was_lost) return false;
    enum kw_batch_refusal refusal = refusal_of(part);
    return refusal ? refusal == KW_REFUSAL_LOCKED || refusal == KW_REFUSAL_STALLED : part->was_queued;
}

static void exclude(const struct kw_batch *batch, const struct kw_batch_part *part, size_t position) {
    struct kw_request *req = kw_batch_member_at(batch, kw_batch_part_entry(batch, part, position)->member)->req;
    if (!req || req->order.must_fail) return;
    enum kw_batch_refusal refusal = refusal_of(part);
    bool is_first_cause = !req->order.avoids_batches;
    if (refusal == KW_REFUSAL_STALLED) kw_order_strict_note_cost(req, KW_ORDER_COST_QUEUED);
    if (has_met_others(part) && kw_order_batch_retry_txn(req)) return;
    kw_order_batch_exclude(req, refusal == KW_REFUSAL_LOCKED);
    if (!is_first_cause) return;
    if (req->parent) kw_batch_members_blame(req);
    if (part->was_lost)
        review_loss(batch, part, req);
    else if (req->parent && !explain(batch, part, req))
        kw_order_retry_give_up(req);
}

/* Excludes the entries that the node has named, or else all. */
static void exclude_causes(const struct kw_batch *batch, const struct kw_batch_part *part) {
    struct kw_arg payload = part->obstacle.payload;
    size_t named = refusal_of(part) ? (payload.len - 1) / sizeof(uint32_t) : 0;
    for (size_t i = 0; i < (named ? named : part->count); i++) {
        size_t position = named ? kw_batch_wire_get32(payload.data + 1 + i * sizeof(uint32_t)) : i;
        if (position < part->count) exclude(batch, part, position);
    }
}

static void update_routes(struct kw_worker *worker, const struct kw_batch_part *part, unsigned slot) {
    struct kw_node *node = kw_worker_owner(worker, slot);
    enum kw_batch_refusal refusal = refusal_of(part);
    if (node && refusal == KW_REFUSAL_FAMILIES) node->may_have_newer_families = true;
    if (refusal == KW_REFUSAL_MOVING || part->obstacle.status == KW_BATCH_UNAVAILABLE)
        kw_server_refresh_topology(worker->server);
}

void kw_batch_members_return(struct kw_batch *batch) {
    for (size_t i = 0; i < kw_batch_member_count(batch); i++) {
        struct kw_batch_member *member = kw_batch_member_at(batch, i);
        if (member->req && member->req->pipeline)
            kw_order_batch_return(member->req);
        else
            (void)take(batch, member);
    }
    enum kw_batch_guest_outcome outcome = KW_GUEST_OVERTAKEN;
    for (size_t i = 0; i < batch->coordinator.part_count && batch->remaining > 0; i++) {
        const struct kw_batch_participant *participant = &batch->coordinator.parts[i];
        const struct kw_batch_part *part = &batch->parts[i];
        if (!participant->is_at_fault || part->obstacle.status == KW_BATCH_OVERTAKEN) continue;
        outcome = KW_GUEST_REFUSED;
        update_routes(batch->scheduler->worker, part, participant->slot);
        exclude_causes(batch, part);
    }
    for (size_t i = 0; i < kw_batch_member_count(batch); i++) {
        struct kw_batch_member *member = kw_batch_member_at(batch, i);
        if (member->guest) end_guest(batch, member, outcome);
        member->req = NULL;
    }
    batch->remaining = 0;
}

/* ---- Timeouts */

static const char *address_of_late_node(const struct kw_batch *batch) {
    const struct kw_batch_coordinator *coordinator = &batch->coordinator;
    for (size_t i = 0; i < coordinator->part_count; i++) {
        const struct kw_node *node = kw_worker_owner(batch->scheduler->worker, coordinator->parts[i].slot);
        if (node && !coordinator->parts[i].is_settled) return node->addr;
    }
    return "(unknown)";
}

static void time_out(struct kw_batch *batch, struct kw_batch_member *member, const char *address, bool is_committed) {
    struct kw_worker *worker = batch->scheduler->worker;
    if (member->guest) {
        kw_str_append(&member->guest->replies, address, strlen(address) + 1);
        end_guest(batch, member, is_committed ? KW_GUEST_LATE : KW_GUEST_IN_DOUBT);
        return;
    }
    struct kw_request *req = take(batch, member);
    if (!req) return;
    if (kw_request_is_read(req)) {
        if (!kw_route_reply_outage(worker, req))
            kw_request_reply_error(worker, req, "TIMEOUT Node %s did not respond within 'request-timeout'", address);
    } else if (is_committed) {
        kw_request_reply_error(worker, req,
                               "INDOUBT The command has committed, but node %s did not finish it within "
                               "'request-timeout'. It will run when that shard is available. Do not repeat it.",
                               address);
    } else {
        kw_request_reply_error(
            worker, req,
            "INDOUBT Node %s did not respond within 'request-timeout'. The command may or may not have run.", address);
    }
    kw_order_outage_note_timeout(req->pipeline);
    kw_outage_note_timeout(worker->server);
    complete_failed(batch, req);
}

void kw_batch_members_expire(struct kw_batch *batch, uint64_t timeout_us) {
    uint64_t now_us = kw_worker_now_us(batch->scheduler->worker);
    for (size_t i = 0; i < kw_batch_member_count(batch); i++) {
        struct kw_batch_member *member = kw_batch_member_at(batch, i);
        bool has_expired = member->guest
                               ? now_us >= member->guest->start_us + timeout_us
                               : member->req && kw_order_deadline_has_expired(member->req, now_us, timeout_us);
        if (has_expired || timeout_us == 0)
            time_out(batch, member, address_of_late_node(batch), batch->coordinator.decision == KW_DECISION_COMMITTED);
    }
}

/* ---- Batches that were away */

void kw_batch_members_settle(struct kw_batch *batch, const struct kw_batch_guest *guest) {
    KW_ASSERT(batch->is_away);
    switch (guest->outcome) {
    case KW_GUEST_APPLIED:
        deliver(batch, batch->parts, (struct kw_arg){guest->replies.data, guest->replies.len}, guest->start_us);
        break;
    case KW_GUEST_OVERTAKEN:
    case KW_GUEST_REFUSED: kw_batch_members_return(batch); break;
    case KW_GUEST_LATE:
    case KW_GUEST_IN_DOUBT:
        for (size_t i = 0; i < kw_batch_member_count(batch); i++)
            time_out(batch, kw_batch_member_at(batch, i), guest->replies.data, guest->outcome == KW_GUEST_LATE);
        break;
    }
}
