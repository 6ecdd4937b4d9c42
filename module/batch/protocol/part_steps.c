/*
 * Every step can be repeated, and can arrive after any other. A node answers only for a slot that it has entirely,
 * because a missing key means "aborted", and a marker can migrate.
 */
#include "module/batch/protocol/part_steps.h"

#include "module/batch/protocol/part_execution.h"
#include "module/batch/protocol/part_queue.h"
#include "module/batch/protocol/part_reply.h"
#include "module/batch/protocol/part_store.h"
#include "module/lib/assert.h"

enum { MAX_LISTED = 1000 };

/* ---- LIST */

static void list_part(struct kw_part_buffer *reply, const struct kw_queued_part *part) {
    char *header = kw_part_reply_extend(reply, part->header.size);
    memcpy(header, kw_text_of(part->value).data, part->header.size);
    kw_seal_wire_put(header, KW_RECORD_FORMAT, KW_BATCH_FORMAT);
}

static void list_old_parts(struct kw_part_node *node) {
    struct kw_part_buffer reply = {0};
    *kw_part_reply_extend(&reply, 1) = KW_BATCH_DONE;
    uint64_t now_ms = node->server->now_ms();
    size_t count = 0;
    const struct kw_queued_part *part;
    TAILQ_FOREACH(part, &node->records, of_kind) {
        if (!kw_part_node_writes(part) || now_ms - part->changed_ms < part->header.patience_ms + KW_BATCH_GRACE_MS)
            continue;
        if (count++ < MAX_LISTED) list_part(&reply, part);
    }
    TAILQ_FOREACH(part, &node->markers, of_kind) {
        if (now_ms - part->changed_ms < KW_BATCH_OLD_MARKER_MS || count++ >= MAX_LISTED) break;
        list_part(&reply, part);
    }
    kw_part_reply_send(node, &reply);
}

/* ---- The steps for each thing that a node can find */

static bool is_taken(const struct kw_queued_part *part) {
    return part->state.flags & KW_PART_TAKEN;
}

static void abort_record(struct kw_part_node *node, struct kw_queued_part *part) {
    kw_part_store_remove(node, part);
    kw_part_reply_status(node, KW_BATCH_ABORTED);
}

static void take_over(struct kw_part_node *node, struct kw_queued_part *part) {
    if (!is_taken(part)) {
        part->state.flags |= KW_PART_TAKEN;
        kw_part_store_save(node, part);
    }
    kw_part_reply_status(node, KW_BATCH_TAKEN);
}

static void serve_record(struct kw_part_node *node, const struct kw_part_step *step, struct kw_queued_part *part) {
    bool has_turn = kw_part_queue_has_turn(part);
    switch (step->verb) {
    case KW_BATCH_AWAIT:
        if (has_turn)
            kw_part_reply_status(node, KW_BATCH_TURN);
        else
            kw_part_reply_block(node, part, node->server->now_ms() + KW_BATCH_AWAIT_MS);
        break;
    case KW_BATCH_APPLY:
        if (has_turn)
            kw_part_execution_apply(node, part, step->attempt);
        else
            kw_part_reply_status(node, KW_BATCH_QUEUED);
        break;
    case KW_BATCH_ABORT:
        if (is_taken(part))
            kw_part_reply_status(node, KW_BATCH_TAKEN);
        else
            abort_record(node, part);
        break;
    case KW_BATCH_RESOLVE:
        if (has_turn || is_taken(part))
            take_over(node, part);
        else
            abort_record(node, part);
        break;
    case KW_BATCH_PURGE:
        kw_part_store_remove(node, part);
        kw_part_reply_status(node, KW_BATCH_DONE);
        break;
    default: kw_part_reply_status(node, KW_BATCH_DONE);
    }
}

static bool is_cleanup(enum kw_batch_verb verb) {
    return verb == KW_BATCH_PURGE || verb == KW_BATCH_FORGET || verb == KW_BATCH_EXPIRE;
}

static void serve_marker(struct kw_part_node *node, const struct kw_part_step *step, struct kw_queued_part *marker) {
    if (!is_cleanup(step->verb)) {
        kw_part_reply_from_marker(node, marker, step->verb == KW_BATCH_APPLY);
        return;
    }
    /* A recovery purges a batch if another of its markers is gone. It would otherwise find this one forever. */
    if (step->verb == KW_BATCH_FORGET)
        kw_part_store_remove(node, marker);
    else
        kw_part_store_expire_marker(node, marker);
    kw_part_reply_status(node, KW_BATCH_DONE);
}

/* Returns true if the step must be able to replicate. `part` may be NULL. */
static bool needs_writes(const struct kw_part_step *step, const struct kw_queued_part *part, bool may_write) {
    if (step->verb == KW_BATCH_AWAIT) return false;
    return part ? kw_part_node_writes(part) : may_write;
}

static void serve(struct kw_part_node *node, const struct kw_part_step *step, bool may_write) {
    struct kw_queued_part *part = kw_part_store_find(node, step->name);
    bool writes = needs_writes(step, part, may_write);
    bool can_serve = (may_write || !writes) && node->server->is_available(writes);
    /* Asking for the slot costs as much as a command, and a marker may be deleted wherever it is. */
    bool needs_slot = step->verb != KW_BATCH_FORGET || !part;
    if (!can_serve || (needs_slot && !node->server->has_slot(step->name.slot, writes)) ||
        (part && part->state.kind == KW_PART_UNREAD)) {
        kw_part_reply_status(node, KW_BATCH_UNAVAILABLE);
    } else if (part && part->state.kind == KW_PART_RECORD) {
        serve_record(node, step, part);
    } else if (part && part->state.kind == KW_PART_MARKER) {
        serve_marker(node, step, part);
    } else {
        bool decides = step->verb == KW_BATCH_ABORT || step->verb == KW_BATCH_RESOLVE;
        if (decides && writes && !part) kw_part_store_leave_tombstone(node, step->name); /* the prepare may be late */
        kw_part_reply_status(node, is_cleanup(step->verb) ? KW_BATCH_DONE : KW_BATCH_ABORTED);
    }
}

bool kw_part_steps_run(struct kw_part_node *node, struct kw_text request, bool may_write) {
    struct kw_part_step step;
    if (!kw_part_record_parse_step(request, &step)) return false;
    if (!node->server->is_available(false)) {
        kw_part_reply_status(node, KW_BATCH_UNAVAILABLE);
        return true;
    }
    if (kw_part_store_needs_refresh(node)) kw_part_store_refresh(node);
    if (step.verb == KW_BATCH_LIST)
        list_old_parts(node);
    else
        serve(node, &step, may_write);
    return true;
}

/* ---- AWAIT */

/* A part has only one lock for a scope, so an entry may depend on that of another. */
static void refuse_blocked_entries(struct kw_part_node *node, struct kw_part_waiter *waiter) {
    const struct kw_queued_part *part = waiter->part;
    struct kw_part_buffer refusal = {0};
    for (size_t i = 0; i < part->lock_count; i++) {
        const struct kw_part_lock *lock = &part->locks[i];
        if (!kw_part_queue_holds(node, part, lock->scope, false))
            kw_part_reply_refuse(&refusal, KW_REFUSAL_STALLED, lock->position);
    }
    KW_MODULE_ASSERT(refusal.len > 0);
    kw_part_reply_wake(node, waiter, (struct kw_text){refusal.data, refusal.len});
    kw_part_reply_free(&refusal);
}

uint64_t kw_part_steps_expire_waits(struct kw_part_node *node) {
    uint64_t now_ms = node->server->now_ms();
    for (struct kw_part_waiter *waiter = TAILQ_FIRST(&node->awaiting), *next; waiter; waiter = next) {
        if (waiter->deadline_ms > now_ms) return waiter->deadline_ms - now_ms;
        next = TAILQ_NEXT(waiter, by_deadline);
        refuse_blocked_entries(node, waiter);
    }
    return 0;
}
