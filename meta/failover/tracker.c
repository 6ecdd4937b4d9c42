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

/* The record is deleted whether the failover completes or is canceled, so only the map shows the outcome. */
static bool shows_promotion(const struct kw_map *map, int from, int to) {
    if (from < 0 || to < 0) return false;
    if (kw_map_owns_slots(map, from)) return false;
    return kw_map_owns_slots(map, to) || map->nodes[from].primary_index == to;
}

static void on_promoted(struct kw_failover *failover, const struct kw_map_node *from, const struct kw_map_node *to) {
    failover->ended_ms = kw_clock_ms();
    kw_log(KW_LOG_WARNING, "failover: Promoted %s to replace %s.", kw_failover_node_name(to),
           kw_failover_node_name(from));
    if (failover->op.reason == KW_FAILOVER_PLANNED) return; /* it has lost no writes */

    const struct kw_probe *probe = kw_failover_node_probe(failover, from->id);
    if (probe) kw_failover_loss_report_track(failover, from, to, &probe->info);
}

/* Appends the reason to `why`. `from` is -1 if the old primary has left the map. */
static void on_canceled(struct kw_failover *failover, int from, struct kw_str *why) {
    kw_str_append_text(why, failover->cancel_reason ? failover->cancel_reason : "another leader canceled it");
    if (failover->step_error.len) kw_str_printf(why, ", after %s", failover->step_error.data);

    if (from >= 0) {
        bool is_forced_without_replica = failover->op.reason == KW_FAILOVER_FORCED && !failover->op.to[0];
        if (is_forced_without_replica && kw_failover_node_has_restarted(failover, (unsigned)from))
            kw_str_append_text(why, ". The primary has restarted, and its replicas may have more data");
        failover->node_states[from].aborted_ms = kw_clock_ms();
    }
    kw_log(KW_LOG_WARNING, "failover: Aborted: %s.", why->data);
}

/* `failover->op` is still the operation that has ended. */
static void on_op_ended(struct kw_failover *failover) {
    int from = kw_map_find(failover->map, failover->op.from);
    int to = kw_map_find(failover->map, failover->op.to);
    struct kw_str why = {0};
    if (shows_promotion(failover->map, from, to)) {
        on_promoted(failover, &failover->map->nodes[from], &failover->map->nodes[to]);
    } else {
        on_canceled(failover, from, &why);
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

enum record { RECORD_ABSENT, RECORD_VALID, RECORD_UNSUPPORTED };

/* What a new record means for the operation that this node has been following. */
enum outcome { OP_NONE, OP_CONTINUES, OP_ENDED };

static enum outcome find_outcome(const struct kw_failover *failover, enum record record,
                                 const struct kw_failover_op *after) {
    if (!failover->op_version) return OP_NONE;
    if (record == RECORD_ABSENT) return OP_ENDED;

    bool can_compare = record == RECORD_VALID && !failover->op_unsupported;
    if (can_compare && is_next_op(&failover->op, after)) return OP_ENDED;
    return OP_CONTINUES;
}

/* Each record starts without progress. Only an unplanned failover keeps what it knows about the old primary. */
static struct kw_failover_progress next_progress(const struct kw_failover_progress *old,
                                                 const struct kw_failover_op *before, enum outcome outcome) {
    struct kw_failover_progress progress = {.since_ms = kw_clock_ms()};
    if (outcome != OP_CONTINUES) return progress;
    if (before->reason == KW_FAILOVER_PLANNED) return progress;

    /* At FENCE, the proxies only hold new requests. They disconnect at PROMOTE, and acknowledge that separately. */
    if (before->step == KW_FAILOVER_PROMOTE) progress.fenced_ms = old->fenced_ms;
    progress.handover_waived = old->handover_waived;
    progress.unleased_ms = old->unleased_ms;
    return progress;
}

void kw_failover_tracker_load_op(struct kw_failover *failover) {
    struct kw_pages_table_item item;
    bool exists = kw_meta_state_get(kw_failover_state(failover), KW_META_OPERATIONS, KW_FAILOVER_KEY, &item);
    if (item.version == failover->op_version) return;

    struct kw_failover_op before = failover->op, after = {0};
    enum record record = RECORD_ABSENT;
    if (exists) {
        bool parsed = kw_failover_op_parse(&after, item.value, item.value_len);
        record = parsed ? RECORD_VALID : RECORD_UNSUPPORTED;
    }
    enum outcome outcome = find_outcome(failover, record, &after);

    failover->op_version = item.version;
    failover->op_unsupported = record == RECORD_UNSUPPORTED;
    if (outcome == OP_ENDED && failover->is_leader) on_op_ended(failover);
    failover->op = after;

    if (record == RECORD_UNSUPPORTED) {
        kw_log(KW_LOG_WARNING,
               "failover: Ignoring an operation that this version does not support. Upgrade this metadata node.");
    } else if (record == RECORD_VALID && failover->is_leader) {
        log_begin(failover);
    }

    kw_str_clear(&failover->step_error);
    failover->progress = next_progress(&failover->progress, &before, outcome);
}

/* The failover continues, but clients that wait for it get the node's error. */
void kw_failover_tracker_report_stuck_step(struct kw_failover *failover) {
    const char *error = kw_failover_tracker_step_error(failover);
    if (!error) return;
    if (kw_clock_ms() - failover->step_error_ms < STUCK_STEP_MS) return;

    struct kw_str why = {0};
    kw_str_printf(&why, "%s. The leader keeps retrying", error);
    kw_failover_manual_complete(failover, failover->op.from, 0, why.data);
    kw_str_deinit(&why);
}

const char *kw_failover_tracker_step_error(const struct kw_failover *failover) {
    if (!kw_failover_is_leader(failover)) return NULL;
    if (!failover->op_version) return NULL;
    return failover->step_error.len ? failover->step_error.data : NULL;
}
