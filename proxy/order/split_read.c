/* Decides whether a split read starts over, and puts its parts back at the end of their client's queue. */
#include "proxy/order/split_read.h"

#include "cluster/slot_set.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/arrival.h"
#include "proxy/order/strict.h"

/* A read of many keys on a busy cluster meets some lock every time, so it starts over only once. */
enum { MAX_RESTARTS = 4, MAX_REPEATED_PARTS = 100 };

static bool needs_restart(const struct kw_request_group *group) {
    bool has_met_lock = false;
    for (uint32_t i = 0; i < group->part_count; i++) {
        const struct kw_request *part = group->parts[i];
        if (!kw_request_is_read(part) || part->reply_type == '-') return false;
        if (part->order.was_rejected) has_met_lock = true;
    }
    return has_met_lock;
}

/* A restart must leave the time for another wait, or it would turn a reply into a timeout. */
static bool can_afford_restart(const struct kw_request *parent) {
    struct kw_worker *worker = parent->pipeline->worker;
    const struct kw_request_group *group = parent->group;
    if (kw_worker_now_us(worker) - parent->start_us >= kw_request_timeout_us(worker) / 2) return false;
    return group->restarts < MAX_RESTARTS && (uint64_t)group->restarts * group->part_count < MAX_REPEATED_PARTS;
}

/* Returns true if the request may use one of the slots, or holds back the requests for all slots. */
static bool may_conflict(const struct kw_request *req, const struct kw_slot_set *slots) {
    if (req->plan.flags & (KW_REQF_EXCLUSIVE | KW_REQF_WRAPPED_SCRIPT)) return true;
    if (req->plan.flags & KW_REQF_LOCAL) return req->plan.cmd != NULL; /* otherwise, it is only a reply, such as PONG */
    if (!req->group) return req->plan.slot < 0 || kw_slot_set_has(slots, (unsigned)req->plan.slot);
    if (!req->group->is_split) return true;
    for (uint32_t i = 0; i < req->group->part_count; i++) {
        if (may_conflict(req->group->parts[i], slots)) return true;
    }
    return false;
}

/* A client pipelines MGET a b and SET a 1. The SET runs while b is locked, so a second read of a would see it. */
static bool would_change_order(const struct kw_request *parent) {
    struct kw_slot_set slots = {0};
    for (uint32_t i = 0; i < parent->group->part_count; i++)
        kw_slot_set_add(&slots, (unsigned)parent->group->parts[i]->plan.slot);
    for (const struct kw_request *later = parent->queue_next; later; later = later->queue_next) {
        if (may_conflict(later, &slots)) return true;
    }
    return false;
}

static void restart_part(struct kw_pipeline *pipeline, struct kw_request *part) {
    KW_ASSERT(part->pipeline == pipeline && kw_frame_bytes(&part->frame) > 0);
    kw_request_clear_reply(pipeline->worker, part);
    kw_request_set_state(part, KW_REQ_NEW);
    part->reply_type = 0;
    part->attempt = (struct kw_request_attempt){0};
    part->order = (struct kw_order_entry){.has_lost_node = part->order.has_lost_node};
    (void)kw_order_arrival_add(pipeline, part);
    kw_order_arrival_hold(part);
}

bool kw_order_split_read_try_restart(struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    KW_ASSERT(group->pending == 0);
    if (kw_order_strict_applies(group->parts[0])) return false; /* it is atomic */
    if (!group->is_split || !parent->pipeline || !needs_restart(group)) return false;
    /* After a change of the key families, the parts that have already run may have outdated names. */
    if (parent->replay.is_outdated || parent->parent) return false;
    if (!can_afford_restart(parent) || would_change_order(parent)) return false;

    group->restarts++;
    group->pending = group->part_count;
    for (uint32_t i = 0; i < group->part_count; i++) restart_part(parent->pipeline, group->parts[i]);
    return true;
}
