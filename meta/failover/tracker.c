/* Follows the committed record of the running failover: logs its steps, and handles its end. */
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "meta/failover/internal.h"

enum { STUCK_STEP_MS = 10000 };

static void log_begin(const struct kw_failover *failover) {
    const struct kw_failover_op *op = &failover->op;
    int from = kw_map_find(failover->map, op->from), to = kw_map_find(failover->map, op->to);
    if (from < 0) return;
    const char *name = kw_failover_node_name(&failover->map->nodes[from]),
               *why = kw_failover_op_reason_text(op->reason);
    if (op->step == KW_FAILOVER_PROMOTE && to >= 0) {
        kw_log(KW_LOG_WARNING, "failover: Primary %s is %s. Promoting %s.", name, why,
               kw_failover_node_name(&failover->map->nodes[to]));
    } else {
        kw_log(KW_LOG_WARNING, "failover: Primary %s is %s.", name, why);
    }
}

/* Handles the end of an operation: success if the map has the new primary, otherwise cancellation. */
static void on_op_ended(struct kw_failover *failover) {
    int from = kw_map_find(failover->map, failover->op.from), to = kw_map_find(failover->map, failover->op.to);
    bool done = from >= 0 && to >= 0 && !kw_map_owns_slots(failover->map, from) &&
                (kw_map_owns_slots(failover->map, to) || failover->map->nodes[from].primary_index == to);
    struct kw_str why = {0};
    if (done) {
        failover->ended_ms = kw_clock_ms();
        kw_log(KW_LOG_WARNING, "failover: Promoted %s to replace %s.", kw_failover_node_name(&failover->map->nodes[to]),
               kw_failover_node_name(&failover->map->nodes[from]));
        const struct kw_probe *probe = kw_failover_node_probe(failover, failover->op.from);
        if (probe && failover->op.reason != KW_FAILOVER_PLANNED)
            kw_failover_loss_report_track(failover, &failover->map->nodes[from], &failover->map->nodes[to],
                                          &probe->info);
    } else {
        kw_str_append_text(&why, failover->cancel_reason ? failover->cancel_reason : "another leader canceled it");
        if (failover->step_error.len) kw_str_printf(&why, ", after %s", failover->step_error.data);
        if (from >= 0 && failover->op.reason == KW_FAILOVER_FORCED && !failover->op.to[0] &&
            kw_failover_node_has_restarted(failover, (unsigned)from))
            kw_str_append_text(&why, ". The primary has restarted, and its replicas may have more data");
        if (from >= 0) failover->node_states[from].aborted_ms = kw_clock_ms();
        kw_log(KW_LOG_WARNING, "failover: Aborted: %s.", why.data);
    }
    /* If the next operation has already begun, `op_version` is its version, and its request keeps waiting. */
    kw_failover_manual_complete(failover, failover->op.from, failover->op_version, why.data);
    kw_str_deinit(&why);
    failover->cancel_reason = NULL;
}

/*
 * Returns true if `after` belongs to a later operation than `before`. The deletion between them is never seen if both
 * are applied in one loop iteration. A forced failover that replaces a blocked one continues the same operation.
 */
static bool is_next_op(const struct kw_failover_op *before, const struct kw_failover_op *after) {
    if (strcmp(before->from, after->from) != 0) return true;
    return after->step == KW_FAILOVER_FENCE && !kw_failover_op_may_follow(before, after);
}

void kw_failover_tracker_load_op(struct kw_failover *failover) {
    struct kw_pages_table_item item;
    struct kw_failover_op before = failover->op, after = {0};
    bool exists = kw_meta_state_get(kw_failover_state(failover), KW_META_OPERATIONS, KW_FAILOVER_KEY, &item);
    if (item.version == failover->op_version) return;
    bool had_op = failover->op_version != 0;
    bool parsed = exists && kw_failover_op_parse(&after, item.value, item.value_len);
    bool ended = had_op && (!exists || (parsed && !failover->op_unsupported && is_next_op(&before, &after)));
    failover->op_version = item.version;
    failover->op_unsupported = exists && !parsed;
    if (ended && failover->is_leader) on_op_ended(failover);
    failover->op = after;
    if (failover->op_unsupported) {
        kw_log(KW_LOG_WARNING,
               "failover: Ignoring an operation that this version does not support. Upgrade this metadata node.");
    } else if (exists && failover->is_leader) {
        log_begin(failover);
    }
    kw_str_clear(&failover->step_error);
    /* The proxies keep their connections until a replica is chosen, and so acknowledge that step again. */
    struct kw_failover_progress progress = {.since_ms = kw_clock_ms()};
    if (had_op && !ended && before.reason != KW_FAILOVER_PLANNED) {
        if (before.step == KW_FAILOVER_PROMOTE) progress.fenced_ms = failover->progress.fenced_ms;
        progress.handover_waived = failover->progress.handover_waived;
        progress.unleased_ms = failover->progress.unleased_ms;
    }
    failover->progress = progress;
}

/* The failover continues, but clients that wait for it get the node's error. */
void kw_failover_tracker_report_stuck_step(struct kw_failover *failover) {
    struct kw_str why = {0};
    if (!kw_failover_tracker_step_error(failover) || kw_clock_ms() - failover->step_error_ms < STUCK_STEP_MS) return;
    kw_str_printf(&why, "%s. The leader keeps retrying", failover->step_error.data);
    kw_failover_manual_complete(failover, failover->op.from, 0, why.data);
    kw_str_deinit(&why);
}

const char *kw_failover_tracker_step_error(const struct kw_failover *failover) {
    bool failing = failover && failover->is_leader && failover->op_version && failover->step_error.len;
    return failing ? failover->step_error.data : NULL;
}
