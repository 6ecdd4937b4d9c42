/* A `$` whose lookup is skipped or fails is resolved when the XREAD starts. */
#include "proxy/dispatch/last_ids.h"

#include <string.h>

#include "cluster/slot_set.h"
#include "cluster/txn/blocking/xread.h"
#include "proxy/core/consistency.h"
#include "proxy/core/request.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/order/batch.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/session/handler.h"
#include "proxy/session/session.h"

/* Each lookup is a command, and rewrites the entire XREAD. With more streams, only those in use get one. */
enum { MAX_LOOKUPS = 32 };

/*
 * Collects the slots of the earlier requests. Returns false if one of them may write to any slot. A lookup could
 * overtake that write, and the client would then read its own entry.
 */
static bool find_used_slots(const struct kw_pipeline *pipeline, struct kw_slot_set *slots) {
    for (const struct kw_request *req = pipeline->order.head; req; req = req->order.next) {
        const struct kw_order_txn *txn = req->order.txn;
        if (req->plan.flags & KW_REQF_WRAPPED_SCRIPT) return false;
        if (req->plan.slot >= 0) kw_slot_set_add(slots, (unsigned)req->plan.slot);
        for (size_t i = 0; txn && i < txn->slot_count; i++) kw_slot_set_add(slots, txn->slots[i]);
    }
    return true;
}

static void send_lookup(struct kw_session *session, struct kw_arg key, unsigned slot, size_t id_position) {
    static const char *const options[] = {"+", "-", "COUNT", "1"};
    struct kw_str args = {0};
    kw_str_resp_bulk(&args, key.data, key.len);
    for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) kw_str_resp_text(&args, options[i]);
    kw_handler_send_silent(session, (int)slot, "XREVRANGE", &args, 1 + KW_ARRAY_LEN(options));
    if (session->pipeline.queue_tail) kw_blocking_mark_lookup(session->pipeline.queue_tail, id_position);
    kw_str_deinit(&args);
}

void kw_last_ids_look_up(const struct kw_call *call) {
    struct kw_pipeline *pipeline = &call->session->pipeline;
    if (!pipeline->queue_head || strcmp(call->cmd->name, "xread") != 0) return;
    size_t count = kw_xread_command_streams(call->cmd, call->argv, call->argc), lookups = 0;
    /* A strict client's lookups must wait for a pass, which puts them in one batch. */
    bool can_batch = pipeline->order.head && kw_order_batch_is_available(pipeline->worker);
    if (count > 1 && kw_consistency_is_strict(pipeline) && !can_batch) return;
    struct kw_slot_set used = {0};
    if (!find_used_slots(pipeline, &used)) return;
    for (size_t at = call->argc - count; at < call->argc && lookups < MAX_LOOKUPS; at++) {
        if (!kw_arg_is(&call->argv[at], "$")) continue;
        struct kw_arg key = call->argv[at - count];
        unsigned slot = kw_slot_of_key(key.data, key.len);
        if (count > MAX_LOOKUPS && !kw_slot_set_has(&used, slot)) continue;
        send_lookup(call->session, key, slot, at);
        lookups++;
    }
}
