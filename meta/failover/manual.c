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

/* Returns true, and appends the cause to `why`, if it is already known that a node would deny one of the steps. */
static bool is_denied(const struct kw_failover *failover, const char *from, const char *to, bool force,
                      struct kw_str *why) {
    if (!force) {
        bool cannot_pause = kw_failover_access_find_obstacle(failover, from, KW_CAN_MONITOR | KW_CAN_PAUSE, why);
        if (cannot_pause) return true;
    }
    if (!to) return false;
    return kw_failover_access_find_obstacle(failover, to, KW_CAN_MONITOR | KW_CAN_PROMOTE, why);
}

/* Returns true if the running failover would promote this replica, but may be waiting for the outcome of a handover. */
static bool awaits_handover(const struct kw_failover *failover, const char *from, const char *to) {
    const struct kw_failover_op *op = &failover->op;
    if (!failover->is_leader) return false;
    if (!kw_failover_is_replacing(failover, from)) return false;
    if (op->step != KW_FAILOVER_PROMOTE) return false;
    if (op->reason == KW_FAILOVER_PLANNED) return false;
    if (to && strcmp(op->to, to) != 0) return false;

    const struct kw_meta_state *state = kw_failover_state(failover);
    struct kw_handover handover;
    return kw_handover_find(&handover, state, kw_map_find(kw_meta_state_map(state), from));
}

/*
 * Returns true if the failover of this primary is blocked, and has not chosen a replica. Once it has, that replica may
 * have been promoted, and a new failover could promote a second one.
 */
static bool may_replace_op(const struct kw_failover *failover, const char *from) {
    if (!kw_failover_is_replacing(failover, from)) return false;

    bool is_blocked = failover->alarm.len > 0;
    return is_blocked && failover->op.step == KW_FAILOVER_FENCE;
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

    struct kw_str why = {0};
    bool denied = is_denied(failover, from, to, force, &why);
    if (denied) {
        kw_str_append_text(&why, ". Run `keyway-cli status` for the fix");
        done(ctx, why.data);
    }
    kw_str_deinit(&why);
    if (denied) return;

    struct kw_failover_op op = {.reason = force ? KW_FAILOVER_FORCED : KW_FAILOVER_PLANNED, .step = KW_FAILOVER_FENCE};
    struct kw_failover_waiter *waiter = kw_calloc(1, sizeof(*waiter));
    snprintf(op.from, sizeof(op.from), "%s", from);
    snprintf(op.to, sizeof(op.to), "%s", to ? to : "");
    *waiter = (struct kw_failover_waiter){.failover = failover, .done = done, .ctx = ctx};
    memcpy(waiter->from, op.from, sizeof(waiter->from));
    LIST_INSERT_HEAD(&failover->waiters, waiter, entry);

    /* Such a request starts no failover. It lets the running one go on, and waits for its end. */
    if (force && awaits_handover(failover, from, to)) {
        failover->progress.handover_waived = true;
        waiter->version = failover->op_version;
        return;
    }

    /* Without `before`, the commit fails if any failover is running. */
    const struct kw_failover_op *before = NULL;
    if (force && may_replace_op(failover, from)) before = &failover->op;
    int err = kw_failover_step_transition(failover, before, &op, NULL, on_request_committed, waiter);
    if (err) complete_request(waiter, kw_error_text(err));
}
