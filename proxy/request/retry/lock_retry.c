/*
 * Keeps the statistics and the error for a request that a lock has rejected, and carries out the verdict. A rejection
 * is routine: it is not logged or counted as a node error, and triggers a topology refresh only for a message.
 */
#include "proxy/request/retry/lock_retry.h"

#include <string.h>

#include "base/alloc.h"
#include "cluster/nodes/server_module.h"
#include "proxy/core/client_command.h"
#include "proxy/core/contention.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/blocking_order.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/route/route.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"

enum { RECENT_US = 500 * 1000, PAUSE_CHECK_US = 100 * 1000 };

/* ---- Blocking commands */

static bool is_eviction(const char *text, size_t len) {
    return kw_starts_with(text, len, "-UNBLOCKED client unblocked via CLIENT UNBLOCK");
}

/* XREAD takes nothing away from other clients, so its position does not matter. */
static void join_blocked_order(struct kw_request *req) {
    if (!kw_request_is_blocking(req) || kw_request_is_read(req)) return;
    kw_blocking_order_join(req, req->blocking.place ? 0 : kw_blocking_key_filter(req));
}

bool kw_lock_retry_waits_for_older(struct kw_worker *worker, struct kw_request *req) {
    if (KW_LIKELY(kw_blocking_order_is_empty()) || !kw_request_is_blocking(req)) return false;
    if (!kw_order_deadline_may_await_turn(req, kw_worker_now_us(worker), kw_request_timeout_us(worker))) return false;
    join_blocked_order(req);
    if (kw_blocking_order_is_next(req)) return false;
    if (!req->blocking.until_us) kw_blocking_begin(worker, req); /* its timeout runs while it waits here */
    return true;
}

/* ---- The error after request-timeout */

bool kw_lock_retry_is_recent(const struct kw_node *node) {
    return node->rejection_us && kw_worker_now_us(node->worker) - node->rejection_us < RECENT_US;
}

static void on_module_info(struct kw_link *link, struct kw_request *req, const char *head KW_UNUSED,
                           size_t len KW_UNUSED) {
    char *info = kw_request_copy_reply(req);
    link->node->pause.has_paused_keys = strstr(info, "families_paused:1") != NULL;
    kw_free(info);
}

/* A family change causes the same rejection as a lock, so only the node can tell which one a request waits for. */
static void check_family_pause(struct kw_node *node, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_module_info, .keeps_reply = true};
    if (now_us - node->pause.checked_us < PAUSE_CHECK_US) return;
    if (now_us - node->pause.checked_us >= RECENT_US) node->pause.has_paused_keys = false;
    node->pause.checked_us = now_us;
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
    if (link) (void)kw_internal_request_send(link, &handler, "INFO keyway");
}

void kw_lock_retry_reply_timeout(const struct kw_node *node, struct kw_request *req) {
    static const char locked[] = "-TRYAGAIN A key was still locked after 'request-timeout'. The command did not run. "
                                 "Run `keyway-cli status` and `keyway-cli transactions list` to find the holder.\r\n";
    static const char paused[] = "-TRYAGAIN A key family was still changing after 'request-timeout'. The command did "
                                 "not run. Check the log of the metadata leader.\r\n";
    struct kw_worker *worker = node->worker;
    bool is_paused = node->pause.has_paused_keys && kw_worker_now_us(worker) - node->pause.checked_us < RECENT_US;
    const char *text = is_paused ? paused : locked;
    if (kw_routing_is_open(&worker->routes, req->plan.slot))
        kw_request_reply_error(worker, req, KW_STILL_MIGRATING, req->plan.slot);
    else
        kw_request_reply_text(worker, req, text, strlen(text));
}

/* ---- Rejections */

bool kw_lock_retry_applies(const struct kw_link *link, const struct kw_request *req, const char *text, size_t len) {
    if (is_eviction(text, len)) {
        if (req->blocking.unblocked_by_proxy || req->delivery.closes_client) return false;
        return kw_key_locks_enforced(&link->locks) && kw_request_is_blocking(req);
    }
    /* Only a script can forge this error, and on a node without the module it is the script's own. */
    bool lacks_module = link->locks.module == KW_MODULE_ABSENT && !kw_link_is_replica(link);
    if (req->plan.flags & KW_REQF_SCRIPT && lacks_module) return false;
    /* Parts run only the proxy's own scripts (lua/rewrite/db_script.h), which are safe to repeat. */
    return req->parent ? kw_key_locks_caused_error(text, len) : kw_key_locks_is_rejection(text, len);
}

static void on_upload_returned(struct kw_link *link, struct kw_request *returned, const char *text KW_UNUSED,
                               size_t len KW_UNUSED) {
    struct kw_request *req = link->streaming;
    if (!req) return;
    kw_request_frame_clear(link->worker, &req->frame); /* the key, for the probe */
    kw_outq_splice(&req->frame.rest, &returned->reply);
    kw_client_command_end_upload(link->worker, req);
    req->attempt.is_streamed = false;
    req->start_us = kw_worker_now_us(link->worker); /* the transfer does not count toward request-timeout */
    (void)kw_lock_retry_schedule(link, req, "", 0);
}

/* Reads the command that the node returns after its rejection. If the link is lost first, the request fails. */
static void take_back_upload(struct kw_link *link, struct kw_request *req) {
    static const struct kw_reply_handler handler = {.reply = on_upload_returned, .keeps_reply = true};
    link->streaming = req; /* as during the probe */
    if (kw_link_send_internal(link, &handler, "", 0)) kw_link_close(link, "out of memory");
}

static void note_conflict(struct kw_link *link, const struct kw_request *req) {
    link->node->rejection_rtt_us = kw_worker_now_us(link->worker) - req->attempt.sent_us;
    if (req->order.is_follower) {
        kw_key_locks_identify(link); /* so that the rejections of its next followers do not concern other links */
    } else if (req->plan.slot >= 0 && !req->order.lock_waits) {
        kw_contention_add((unsigned)req->plan.slot, KW_CONTENTION_REJECTED, kw_worker_now_s(link->worker));
    }
}

void kw_lock_retry_reply_parked(struct kw_worker *worker, struct kw_request *req) {
    if (kw_order_outcome_judge(req, KW_OUTCOME_EXPIRED) == KW_VERDICT_IN_DOUBT) {
        kw_request_reply_error(
            worker, req,
            "INDOUBT The node was lost after the command was sent, and a parked transaction now holds a lock "
            "that the command needs. The command may or may not have run. " KW_PARKED_FIX);
    } else {
        kw_request_reply_error(worker, req,
                               "PARKED A parked transaction holds a lock that this command needs. The "
                               "command did not run. " KW_PARKED_FIX);
    }
}

/* `is_fenced` means that the cause is no lock, but a primary without a lease. */
static bool resend(struct kw_link *link, struct kw_request *req, bool was_evicted, bool is_fenced) {
    struct kw_worker *worker = link->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    if (!is_fenced && kw_order_locks_is_futile(req)) {
        kw_lock_retry_reply_parked(worker, req);
        return false;
    }
    join_blocked_order(req);
    if (was_evicted) {
        req->blocking.has_blocked = true;
    } else {
        note_conflict(link, req);
        bool may_time_out = now_us - req->start_us >= kw_request_timeout_us(worker) / 2;
        if (may_time_out && !is_fenced) check_family_pause(link->node, now_us);
    }
    if (!kw_route_reply_outage(worker, req)) kw_lock_retry_reply_timeout(link->node, req);
    if (req->plan.flags & KW_REQF_EXCLUSIVE) kw_private_link_finished(link, req);
    kw_order_locks_resend(req, was_evicted);
    return true;
}

bool kw_lock_retry_schedule(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    kw_key_locks_note_rejection(link, text, len);
    kw_family_check_note_reply(link, text, len);
    link->node->rejection_us = kw_worker_now_us(worker);
    bool is_fenced = kw_key_locks_caused_error(text, len) && kw_node_outage_record(link->node, text, len);
    if (is_fenced) kw_order_deadline_discount_stall(req, kw_worker_now_us(worker));
    if (kw_request_is_message(req)) kw_server_refresh_topology(worker->server); /* its slot is changing owners */
    req->attempt.has_queue_error = false;
    kw_order_locks_note_rejection(req, link->locks.module, kw_link_is_replica(link));

    enum kw_order_verdict verdict = kw_order_outcome_judge(req, KW_OUTCOME_LOCKED);
    if (verdict == KW_VERDICT_RESEND) return resend(link, req, is_eviction(text, len), is_fenced);
    if (verdict == KW_VERDICT_TAKE_BACK) {
        take_back_upload(link, req);
        return true;
    }
    KW_ASSERT(verdict == KW_VERDICT_RENEW_WATCH);
    note_conflict(link, req);
    kw_order_locks_count_wait(req);
    return kw_watch_renewal_retry(link, req, true);
}
