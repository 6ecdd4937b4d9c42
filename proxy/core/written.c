/* Lists a few slots exactly, so that WAIT needs to ask only their shards. */
#include "proxy/core/written.h"

#include "proxy/core/request.h"

KW_NOINLINE void kw_written_add_slot(struct kw_written *written, int slot) {
    unsigned at = 0;
    while (at < written->count && written->slots[at] != slot) at++;
    if (slot < 0 || at == KW_WRITTEN_SLOTS) {
        written->unlisted = true;
        written->unlisted_unconfirmed |= slot < 0 || written->unconfirmed == UINT16_MAX;
        if (written->unlisted_unconfirmed) return;
        at = (unsigned)__builtin_ctz(~(unsigned)written->unconfirmed); /* replace a confirmed slot */
    }
    if (at == written->count) written->count++;
    written->slots[at] = (uint16_t)slot;
    written->unconfirmed |= (uint16_t)(1U << at);
}

KW_INLINE void kw_written_add_request(struct kw_written *written, const struct kw_request *req) {
    const struct kw_request_plan *plan = &req->plan;
    if (KW_LIKELY(plan->slot >= 0)) {
        written->ranges |= kw_slot_range_bit((unsigned)plan->slot);
        if (written->unlisted_unconfirmed) return;
        kw_written_add_slot(written, plan->flags & KW_REQF_WRAPPED_SCRIPT ? -1 : plan->slot);
    } else if (plan->skipped_replies || (plan->cmd && plan->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE))) {
        written->ranges = UINT64_MAX;
        kw_written_add_slot(written, -1);
    }
}
