/* The text: "failover STEP reason=WORD from=ID [to=ID [before=N]]". Words that a newer version adds at the end are
 * passed over. */
#include "cluster/failover/operation.h"

#include <stdio.h>
#include <string.h>

static const char *const steps[KW_FAILOVER_STEPS] = {
    [KW_FAILOVER_FENCE] = "fence",
    [KW_FAILOVER_PROMOTE] = "promote",
};

static const char *const reasons[KW_FAILOVER_REASONS] = {
    [KW_FAILOVER_DEAD] = "dead",
    [KW_FAILOVER_SILENT] = "silent",
    [KW_FAILOVER_PLANNED] = "planned",
    [KW_FAILOVER_FORCED] = "forced",
};

const char *kw_failover_reason_text(enum kw_failover_reason reason) {
    static const char *const texts[KW_FAILOVER_REASONS] = {
        [KW_FAILOVER_DEAD] = "down",
        [KW_FAILOVER_SILENT] = "unresponsive",
        [KW_FAILOVER_PLANNED] = "being replaced on request",
        [KW_FAILOVER_FORCED] = "being replaced by a forced failover",
    };
    return texts[reason];
}

void kw_failover_op_print(struct kw_str *out, const struct kw_failover_op *op) {
    kw_str_printf(out, "failover %s reason=%s from=%s", steps[op->step], reasons[op->reason], op->from);
    if (op->to[0]) kw_str_printf(out, " to=%s", op->to);
    if (op->to[0] && op->before) kw_str_printf(out, " before=%u", op->before);
}

static int index_of(const char *const *words, int count, const char *word) {
    int i = 0;
    while (i < count && strcmp(words[i], word) != 0) i++;
    return i;
}

bool kw_failover_op_parse(struct kw_failover_op *op, const char *text, size_t len) {
    char line[256], step[16], reason[16];
    if (len >= sizeof(line)) len = sizeof(line) - 1;
    memcpy(line, text, len);
    line[len] = '\0';
    *op = (struct kw_failover_op){0};
    int fields = sscanf(line, "failover %15s reason=%15s from=%40s to=%40s before=%u", step, reason, op->from, op->to,
                        &op->before);
    if (fields < 3) return false;
    int nth_step = index_of(steps, KW_FAILOVER_STEPS, step), nth = index_of(reasons, KW_FAILOVER_REASONS, reason);
    op->step = (enum kw_failover_step)nth_step;
    op->reason = (enum kw_failover_reason)nth;
    return nth_step < KW_FAILOVER_STEPS && nth < KW_FAILOVER_REASONS && (op->to[0] || op->step == KW_FAILOVER_FENCE);
}
