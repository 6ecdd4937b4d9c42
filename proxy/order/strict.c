/* The rules that concern a strict request and the one before it. */
#include "proxy/order/strict.h"

#include "cluster/catalog/repeat_rule.h"

/*
 * A node runs a wrapped script only if it has the entire slot, and no redirect concerns a message. So neither can
 * overtake a request that a migration has stopped. The tags of locks.h cover all other rejections.
 */
bool kw_order_strict_may_follow(const struct kw_request *req) {
    const struct kw_request *previous = req->order.prev;
    if (req->plan.slot < 0 || previous->plan.slot != req->plan.slot) return false;
    if (!kw_request_has_link(previous) || !kw_order_strict_applies(previous) || previous->order.is_timed) return false;
    return req->plan.flags & KW_REQF_WRAPPED_SCRIPT || (kw_request_is_message(req) && kw_request_is_message(previous));
}

void kw_order_strict_note_cost(const struct kw_request *req, enum kw_order_cost cost) {
    if (!req->plan.cmd || !kw_order_costs_is_due()) return;
    const struct kw_command *cmd = req->plan.cmd;
    unsigned position = kw_repeat_rule_runs_script(cmd) ? 3 : (unsigned)cmd->first_key;
    struct kw_arg key = position && !req->attempt.is_streamed ? kw_request_arg(req, position) : (struct kw_arg){0};
    kw_order_costs_record(req->pipeline, cost, cmd, key.data ? key : (struct kw_arg){"", 0});
}
