/*
 * Formats, parses and validates failover records: "failover STEP reason=WORD from=ID [to=ID [before=N] [election=1]]".
 * Trailing fields from newer versions are ignored.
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
    if (op->step >= KW_FAILOVER_STEPS || op->reason >= KW_FAILOVER_REASONS) return false;
    if (!op->from[0]) return false;
    if (op->step == KW_FAILOVER_PROMOTE) return op->to[0] != '\0';
    return true;
}

static bool may_start(const struct kw_failover_op *op) {
    if (!kw_sm_allows(&failover_sm, IDLE, op->step)) return false;
    if (op->prior_candidates) return false;

    /* Only a dead primary needs no fence. */
    return op->step == KW_FAILOVER_FENCE || op->reason == KW_FAILOVER_DEAD;
}

/* The new primary's epoch must exceed that of every earlier candidate, so each one must be counted. */
static bool counts_candidates(const struct kw_failover_op *before, const struct kw_failover_op *after) {
    unsigned expected = before->prior_candidates;
    bool replaces_candidate = before->step == KW_FAILOVER_PROMOTE && strcmp(before->to, after->to) != 0;
    if (replaces_candidate) expected++;
    return after->prior_candidates == expected;
}

/* The reason changes only if the old primary of a planned failover fails to step down. */
static bool may_reason_follow(enum kw_failover_reason before, enum kw_failover_reason after) {
    if (after == before) return true;
    return before == KW_FAILOVER_PLANNED && after == KW_FAILOVER_UNRESPONSIVE;
}

bool kw_failover_op_may_follow(const struct kw_failover_op *before, const struct kw_failover_op *after) {
    if (!after) return before != NULL;
    if (!is_valid(after)) return false;
    if (!before) return may_start(after);

    if (!kw_sm_allows(&failover_sm, before->step, after->step)) return false;
    if (strcmp(before->from, after->from) != 0) return false;

    /* Only a forced failover replaces one that is fencing. */
    if (after->step == KW_FAILOVER_FENCE) return after->reason == KW_FAILOVER_FORCED && after->prior_candidates == 0;

    bool forgets_election = before->may_elect && !after->may_elect && strcmp(before->to, after->to) == 0;
    if (forgets_election) return false;
    return counts_candidates(before, after) && may_reason_follow(before->reason, after->reason);
}

const char *kw_failover_op_reason_text(enum kw_failover_reason reason) {
    static const char *const texts[KW_FAILOVER_REASONS] = {
        [KW_FAILOVER_DEAD] = "down",
        [KW_FAILOVER_UNRESPONSIVE] = "unresponsive",
        [KW_FAILOVER_PLANNED] = "being replaced by a planned failover",
        [KW_FAILOVER_FORCED] = "being replaced by a forced failover",
    };
    return texts[reason];
}

void kw_failover_op_print(struct kw_str *out, const struct kw_failover_op *op) {
    KW_ASSERT(is_valid(op)); /* otherwise the record could not be read back */
    kw_str_printf(out, "failover %s reason=%s from=%s", steps[op->step], reasons[op->reason], op->from);
    if (!op->to[0]) return;

    kw_str_printf(out, " to=%s", op->to);
    if (op->prior_candidates) kw_str_printf(out, " before=%u", op->prior_candidates);
    if (op->may_elect) kw_str_append_text(out, " election=1");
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

    op->may_elect = op->to[0] && strstr(line, " election=1");
    op->step = (enum kw_failover_step)index_of(steps, KW_FAILOVER_STEPS, step);
    op->reason = (enum kw_failover_reason)index_of(reasons, KW_FAILOVER_REASONS, reason);
    return is_valid(op);
}
