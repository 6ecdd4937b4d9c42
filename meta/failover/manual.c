/* Manual failover. Records the requested operation and completes the request when the operation ends or fails. */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"

struct kw_failover_waiter {
    LIST_ENTRY(kw_failover_waiter) entry;
    struct kw_failover *failover;
    char from[KW_TOPO_ID_LEN + 1];
    kw_failover_done *done;
    void *ctx;
    uint64_t version; /* of the record that began its operation, or 0 until that is committed */
};

static void complete_request(struct kw_failover_waiter *waiter, const char *why) {
    LIST_REMOVE(waiter, entry);
    waiter->done(waiter->ctx, why);
    kw_free(waiter);
}

void kw_failover_manual_complete(struct kw_failover *failover, const char *from, uint64_t except_version,
                                 const char *why) {
    struct kw_failover_waiter *next;
    for (struct kw_failover_waiter *waiter = LIST_FIRST(&failover->waiters); waiter; waiter = next) {
        next = LIST_NEXT(waiter, entry);
        if (!waiter->version || waiter->version == except_version) continue;
        if (!from || strcmp(waiter->from, from) == 0) complete_request(waiter, why);
    }
}

static void on_request_committed(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_failover_waiter *waiter = ctx;
    struct kw_failover *failover = waiter->failover;
    KW_ASSERT(waiter->version == 0);
    if (!code) code = result->code;
    if (code) {
        complete_request(waiter, code == KW_ECONFLICT ? "another failover is in progress" : kw_error_text(code));
    } else {
        waiter->version = result->version;
    }
    kw_task_unref(&failover->task);
}

/* Rejects the request, and returns true, if it is already known that one of its steps would fail. */
static bool reject_if_denied(const struct kw_failover *failover, const char *from, const char *to, bool force,
                             kw_failover_done *done, void *ctx) {
    struct kw_str why = {0};
    bool denied = (!force && kw_failover_access_find_obstacle(failover, from, KW_CAN_MONITOR | KW_CAN_PAUSE, &why)) ||
                  (to && kw_failover_access_find_obstacle(failover, to, KW_CAN_MONITOR | KW_CAN_PROMOTE, &why));
    if (denied) {
        kw_str_append_text(&why, ". Run `keyway-cli status` for the fix");
        done(ctx, why.data);
    }
    kw_str_deinit(&why);
    return denied;
}

/* Returns true if the running failover would promote this replica, but may be waiting for the outcome of a handover. */
static bool awaits_handover(const struct kw_failover *failover, const char *from, const char *to) {
    const struct kw_failover_op *op = &failover->op;
    const struct kw_meta_state *state = kw_failover_state(failover);
    return failover->is_leader && failover->op_version && op->step == KW_FAILOVER_PROMOTE &&
           op->reason != KW_FAILOVER_PLANNED && strcmp(op->from, from) == 0 && (!to || strcmp(op->to, to) == 0) &&
           kw_handover_find(&(struct kw_handover){0}, state, kw_map_find(kw_meta_state_map(state), from));
}

void kw_failover_manual_request(struct kw_failover *failover, const char *from, const char *to, bool force,
                                kw_failover_done *done, void *ctx) {
    if (!failover) {
        done(ctx, "this metadata node is not monitoring the Redis nodes");
        return;
    }
    if (to && strcmp(to, from) == 0) {
        done(ctx, kw_failover_loop_keep_primary(failover, from));
        return;
    }
    if (reject_if_denied(failover, from, to, force, done, ctx)) return;
    struct kw_failover_op op = {.reason = force ? KW_FAILOVER_FORCED : KW_FAILOVER_PLANNED, .step = KW_FAILOVER_FENCE};
    struct kw_failover_waiter *waiter = kw_calloc(1, sizeof(*waiter));
    snprintf(op.from, sizeof(op.from), "%s", from);
    snprintf(op.to, sizeof(op.to), "%s", to ? to : "");
    *waiter = (struct kw_failover_waiter){.failover = failover, .done = done, .ctx = ctx};
    memcpy(waiter->from, op.from, sizeof(waiter->from));
    LIST_INSERT_HEAD(&failover->waiters, waiter, entry);
    if (force && awaits_handover(failover, from, to)) {
        failover->progress.handover_waived = true;
        waiter->version = failover->op_version;
        return;
    }
    /* A forced failover replaces a blocked one of the same primary, as long as that has not chosen a replica. */
    bool blocked =
        failover->alarm.len && failover->op.step == KW_FAILOVER_FENCE && strcmp(failover->op.from, from) == 0;
    const struct kw_failover_op *before = force && blocked && failover->op_version ? &failover->op : NULL;
    int err = kw_failover_step_transition(failover, before, &op, NULL, on_request_committed, waiter);
    if (err) complete_request(waiter, kw_error_text(err));
}
