/* upstream/key_locks.h builds the tags and the commands. */
#include "proxy/request/send/transmit.h"

#include <string.h>

#include "base/error.h"
#include "proxy/order/locks.h"
#include "proxy/order/loss.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/pop_batch.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link.h"

static bool is_flush(const struct kw_request *req) {
    return req->plan.slot < 0 && req->plan.cmd && strncmp(req->plan.cmd->name, "flush", strlen("flush")) == 0;
}

int kw_request_transmit_reservation(struct kw_link *link, const struct kw_request *req) {
    /* A flush needs a moment without any lock. It precedes all new transactions, until its next retry. */
    if (req->order.lock_waits && is_flush(req))
        return kw_internal_request_send(link, &kw_ignore_reply, "KW.RESERVE NODE 1 20");
    return kw_key_locks_reserve(link, req->plan.slot, req->start_us, req->order.lock_waits);
}

static int send_blocking(struct kw_link *link, struct kw_request *req) {
    if (kw_wait_queue_prepare(link, req)) return KW_ENOMEM;
    if (kw_order_loss_is_pop(req) && kw_pop_batch_begin(link, req)) return KW_ENOMEM;
    /* The node reads both commands before it replies, so PONG without a second reply means that the client blocks. */
    if (req->blocking.place && kw_internal_request_send(link, &kw_ignore_reply, "PING")) return KW_ENOMEM;
    if (kw_key_locks_expected(link) == KW_MODULE_ABSENT) return kw_wait_queue_send(link, req);
    int lookups = kw_blocking_look_up_ids(link, req);
    if (lookups < 0 || kw_key_locks_declare_blocking(link, req)) return KW_ENOMEM;
    /* If the node rejects a lookup, it must reject the command too. */
    if (lookups > 0 && kw_key_locks_enforced(&link->locks)) return kw_link_request_send_follower(link, req, NULL, 0);
    return kw_wait_queue_send(link, req);
}

/* Redis 7.0 needs a watch to reject a transaction whose slot is locked between MULTI and EXEC. */
static int watch_locks(struct kw_link *link, struct kw_request *req) {
    bool is_watching = false;
    if (kw_order_locks_may_reorder(req, link->locks.module) && kw_key_locks_watch(link, req->plan.slot, &is_watching))
        return KW_ENOMEM;
    req->attempt.nil_is_rejection = is_watching && !kw_request_is_watched_exec(req);
    return 0;
}

KW_NOINLINE int kw_request_transmit(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    req->attempt.nil_is_rejection = false;
    if (req->order.is_follower) return kw_link_request_send_follower(link, req, bytes, len);
    if (kw_request_transmit_reservation(link, req)) return KW_ENOMEM;
    if (kw_request_is_blocking(req)) return send_blocking(link, req);
    if (req->plan.flags & KW_REQF_WATCH && kw_watch_renewal_prepare(link, req)) return KW_ENOMEM;
    if (req->plan.skipped_replies && watch_locks(link, req)) return KW_ENOMEM;
    if (req->plan.flags & KW_REQF_UNBOUNDED && kw_key_locks_clear_blocking(link)) return KW_ENOMEM;
    return kw_family_check_send(link, req, bytes, len);
}
