/*
 * Formats, parses and validates failover records: "failover STEP reason=WORD from=ID [to=ID [before=N]]". Trailing
 * fields from newer versions are ignored.
 */
#include "cluster/failover/op.h"

#include <stdio.h>
#include <string.h>

#include "base/sm.h"

static const char *const steps[KW_FAILOVER_STEPS] = {
    [KW_FAILOVER_FENCE] = "fence",
    [KW_FAILOVER_PROMOTE] = "promote",
};

static const char *const reasons[KW_FAILOVER_REASONS] = {
    [KW_FAILOVER_DEAD] = "dead",
    [KW_FAILOVER_UNRESPONSIVE] = "silent",
    [KW_FAILOVER_PLANNED] = "planned",
    [KW_FAILOVER_FORCED] = "forced",
};

enum { IDLE = KW_FAILOVER_STEPS };

/*
 * A failover may end at any step. It cannot return to FENCE once a replica is chosen, because that would forget a
 * promotion that may still take effect.
 */
static const struct kw_sm failover_sm = {
    .next = {[IDLE] = KW_SM_BIT(KW_FAILOVER_FENCE), [KW_FAILOVER_FENCE] = KW_SM_BIT(KW_FAILOVER_FENCE)},
    .from_any = KW_SM_BIT(KW_FAILOVER_PROMOTE),
};

/* The invariant of a single record. The parser enforces it too, because clients can write the record. */
static bool is_valid(const struct kw_failover_op *op) {
    return op->step < KW_FAILOVER_STEPS && op->reason < KW_FAILOVER_REASONS && op->from[0] &&
           (op->to[0] || op->step == KW_FAILOVER_FENCE);
}

bool kw_failover_op_may_follow(const struct kw_failover_op *before, const struct kw_failover_op *after) {
    if (!after) return before != NULL;
    if (!is_valid(after) || !kw_sm_allows(&failover_sm, before ? before->step : IDLE, after->step)) return false;
    /* Only a dead primary needs no fence, and only a forced failover replaces one that is fencing. */
    if (!before && after->step == KW_FAILOVER_PROMOTE && after->reason != KW_FAILOVER_DEAD) return false;
    if (before && after->step == KW_FAILOVER_FENCE && after->reason != KW_FAILOVER_FORCED) return false;
    if (before && strcmp(before->from, after->from) != 0) return false;
    if (!before || after->step == KW_FAILOVER_FENCE) return after->prior_candidates == 0;
    /* The new primary's epoch must exceed that of every earlier candidate, so each one must be counted. */
    bool replaced = before->step == KW_FAILOVER_PROMOTE && strcmp(before->to, after->to) != 0;
    bool escalated = before->reason == KW_FAILOVER_PLANNED && after->reason == KW_FAILOVER_UNRESPONSIVE;
    return after->prior_candidates == before->prior_candidates + replaced &&
           (after->reason == before->reason || escalated);
}

const char *kw_failover_op_reason_text(enum kw_failover_reason reason) {
    static const char *const texts[KW_FAILOVER_REASONS] = {
        [KW_FAILOVER_DEAD] = "down",
        [KW_FAILOVER_UNRESPONSIVE] = "unresponsive",
        [KW_FAILOVER_PLANNED] = "being replaced on request",
        [KW_FAILOVER_FORCED] = "being replaced by a forced failover",
    };
    return texts[reason];
}

void kw_failover_op_print(struct kw_str *out, const struct kw_failover_op *op) {
    KW_ASSERT(is_valid(op)); /* otherwise the record could not be read back */
    kw_str_printf(out, "failover %s reason=%s from=%s", steps[op->step], reasons[op->reason], op->from);
    if (op->to[0]) kw_str_printf(out, " to=%s", op->to);
    if (op->to[0] && op->prior_candidates) kw_str_printf(out, " before=%u", op->prior_candidates);
}

static int index_of(const char *const *names, int count, const char *name) {
    int i = 0;
    while (i < count && strcmp(names[i], name) != 0) i++;
    return i;
}

bool kw_failover_op_parse(struct kw_failover_op *op, const char *text, size_t len) {
    char line[256], step[16], reason[16];
    if (len >= sizeof(line)) len = sizeof(line) - 1;
    memcpy(line, text, len);
    line[len] = '\0';
    *op = (struct kw_failover_op){0};
    int fields = sscanf(line, "failover %15s reason=%15s from=%40s to=%40s before=%u", step, reason, op->from, op->to,
                        &op->prior_candidates);
    if (fields < 3) return false;
    op->step = (enum kw_failover_step)index_of(steps, KW_FAILOVER_STEPS, step);
    op->reason = (enum kw_failover_reason)index_of(reasons, KW_FAILOVER_REASONS, reason);
    return is_valid(op);
}
