/* The gate has two latches. One opens with the reply to an exclusive request, and the other with the last reply. */
#include "proxy/order/gate.h"

#include "cluster/catalog/client_user.h"
#include "proxy/core/consistency.h"

void kw_order_gate_apply(const struct kw_request *req) {
    struct kw_order_queue *queue = &req->pipeline->order;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) queue->has_exclusive = true;
    if (req->plan.flags & KW_REQF_STEPS) queue->awaits_all = true;
}

void kw_order_gate_note_exclusive_end(struct kw_pipeline *pipeline) {
    pipeline->order.has_exclusive = false;
}

bool kw_order_gate_awaits_earlier(struct kw_pipeline *pipeline) {
    if (pipeline->queue_head) pipeline->order.awaits_all = true;
    return pipeline->queue_head != NULL;
}

/* A pass does see the request that EXEC creates, and the commands before it in a transaction have no effect. */
static bool is_strict_barrier(const struct kw_pipeline *pipeline, const struct kw_command *cmd) {
    return kw_consistency_is_strict(pipeline) && !(cmd->traits & KW_TRAIT_MULTI_NOW);
}

/* The admin user has links of its own, on which a command could overtake the others, or be overtaken. */
static bool runs_alone(const struct kw_pipeline *pipeline, const struct kw_command *cmd,
                       enum kw_order_gate_runner runner) {
    if (is_strict_barrier(pipeline, cmd)) return true;
    return runner == KW_GATE_BROADCAST ? !kw_client_user_allows(cmd) : cmd->serving->when == KW_WHEN_ALONE;
}

bool kw_order_gate_must_wait(struct kw_pipeline *pipeline, const struct kw_command *cmd,
                             enum kw_order_gate_runner runner) {
    if (!pipeline->queue_head) return false;
    bool follows_earlier = runner == KW_GATE_LOCAL && cmd->serving->when == KW_WHEN_IDLE;
    return (follows_earlier || runs_alone(pipeline, cmd, runner)) && kw_order_gate_awaits_earlier(pipeline);
}

void kw_order_gate_note_started(struct kw_pipeline *pipeline, const struct kw_command *cmd,
                                enum kw_order_gate_runner runner) {
    if (pipeline->queue_head && runs_alone(pipeline, cmd, runner)) pipeline->order.awaits_all = true;
}
