/*
 * Retries requests that a key lock rejected, with backoff, and reserves the slot for those that starve. A rejection is
 * routine: it is not logged or counted as a node error, and triggers a topology refresh only for a message.
 */
#include "proxy/request/lock_retry.h"

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/nodes/server_module.h"
#include "proxy/core/contention.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active_list.h"
#include "proxy/request/blocking.h"
#include "proxy/request/blocking_order.h"
#include "proxy/request/private_link.h"
#include "proxy/request/redirect.h"
#include "proxy/request/route.h"
#include "proxy/request/routing_table.h"
#include "proxy/request/wait_queue.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"

enum {
    RECENT_US = 500 * 1000,
    PAUSE_CHECK_US = 100 * 1000,
    PARKED_US = 1000 * 1000,     /* several sweeps; see proxy/txn/lock_sweep.c */
    PARKED_WAIT_US = 100 * 1000, /* in a parked slot, for the locks of other transactions */
};

/* Until when each slot counts as parked. The last element stands for any slot. */
static _Atomic uint64_t parked_until_us[KW_SLOT_COUNT + 1];

static const char evicted[] = "-UNBLOCKED client unblocked via CLIENT UNBLOCK";

/* ---- Sending */

KW_INLINE bool kw_lock_retry_may_reorder(const struct kw_link *link, const struct kw_request *req) {
    if (link->locks.module == KW_MODULE_ABSENT) return false;
    if (!req->ns || !kw_namespace_is_single_slot(kw_namespace_get(req->ns)) || req->flags & KW_REQF_PUBLISH)
        return true;
    /*
     * A database in one slot rarely has locks, but MOVE, COPY to another database and migrations do take them. The node
     * then rejects a script in that slot, and would run the next command on the script's key. A read that only other
     * reads have overtaken can still be retried, so a pipeline without writes does not pay for the tags.
     */
    return req->pipeline->writes > 0; /* including this request */
}

bool kw_lock_retry_may_follow(const struct kw_link *link, const struct kw_request *req) {
    if (!kw_lock_retry_may_reorder(link, req)) return true;
    /* Only a single command can carry the tag. */
    return kw_key_locks_enforced(&link->locks) && !req->skip_total && !kw_request_wants_bundle(req);
}

int kw_lock_retry_reserve(struct kw_link *link, const struct kw_request *req) {
    /* A flush needs a moment without any lock. It precedes all new transactions, until its next retry. */
    if (req->lock.waits && req->slot < 0 && req->cmd && strncmp(req->cmd->name, "flush", strlen("flush")) == 0)
        return kw_internal_request_send(link, &kw_ignore_reply, "KW.RESERVE NODE 1 20");
    return kw_key_locks_reserve(link, req->slot, req->start_us, req->lock.waits);
}

static int prepare_blocking(struct kw_link *link, struct kw_request *req) {
    if (!kw_blocking_applies(req)) return kw_key_locks_clear_blocking(link);
    if (kw_wait_queue_prepare(link, req)) return KW_ENOMEM;
    /* The node reads both commands before it replies, so PONG without a second reply means that the client blocks. */
    if (req->place && kw_internal_request_send(link, &kw_ignore_reply, "PING")) return KW_ENOMEM;
    if (kw_key_locks_expected(link) == KW_MODULE_ABSENT) return 0;
    int lookups = kw_blocking_look_up_ids(link, req);
    /* If the node rejects a lookup, it must reject the command too. */
    req->lock.follows = lookups > 0 && kw_key_locks_enforced(&link->locks);
    return lookups < 0 ? KW_ENOMEM : kw_key_locks_declare_blocking(link, req);
}

int kw_lock_retry_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len, bool follows) {
    bool watching = false;
    req->lock.follows = follows && kw_lock_retry_may_reorder(link, req);
    if (!req->lock.follows) {
        if (kw_lock_retry_reserve(link, req)) return KW_ENOMEM;
        if (req->flags & KW_REQF_WATCH && kw_watch_renewal_prepare(link, req)) return KW_ENOMEM;
        if (req->skip_total && kw_lock_retry_may_reorder(link, req) && kw_key_locks_watch(link, req->slot, &watching))
            return KW_ENOMEM;
        if (req->flags & KW_REQF_UNBOUNDED && prepare_blocking(link, req)) return KW_ENOMEM;
    }
    req->lock.is_watched = watching && !kw_watch_is_exec(req);
    if (req->lock.follows) return kw_key_locks_send_follower(link, req, bytes, len);
    return kw_blocking_applies(req) ? kw_wait_queue_send(link, req) : kw_family_check_send(link, req, bytes, len);
}

/* XREAD takes nothing away from other clients, so its position does not matter. */
static void join_blocked_order(struct kw_request *req) {
    if (!kw_blocking_applies(req) || req->flags & KW_REQF_READONLY) return;
    kw_blocking_order_join(req, req->place ? 0 : kw_blocking_key_filter(req));
}

bool kw_lock_retry_waits_for_older(struct kw_worker *worker, struct kw_request *req) {
    if (KW_LIKELY(kw_blocking_order_is_empty()) || !kw_blocking_applies(req)) return false;
    /* Giving up the position is better than timing out because older clients are evicted again and again. */
    uint64_t now_us = kw_worker_now_us(worker);
    if (now_us - req->start_us >= kw_request_timeout_us(worker) / 2 || (req->until_us && now_us >= req->until_us))
        return false;
    join_blocked_order(req);
    if (kw_blocking_order_is_next(req)) return false;
    if (!req->until_us) kw_blocking_begin(worker, req); /* its timeout runs while it waits here */
    return true;
}

/* ---- Parked transactions */

void kw_lock_retry_note_parked(struct kw_worker *worker, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    parked_until_us[slot] = parked_until_us[KW_SLOT_COUNT] = kw_worker_now_us(worker) + PARKED_US;
}

unsigned kw_lock_retry_count_parked(uint64_t now_us) {
    unsigned count = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) count += now_us < parked_until_us[slot];
    return count;
}

/* A rejection does not name the holder. A flush has no slot of its own, and conflicts with every lock. */
static bool waits_for_parked(const struct kw_request *req, uint64_t now_us) {
    bool has_slot = req->slot >= 0 && !(req->flags & KW_REQF_ANY_SLOT);
    return req->lock.waits > 2 && now_us - req->start_us >= PARKED_WAIT_US &&
           now_us < parked_until_us[has_slot ? req->slot : KW_SLOT_COUNT];
}

/* ---- Rejections */

bool kw_lock_retry_applies(const struct kw_link *link, const struct kw_request *req, const char *text, size_t len) {
    if (kw_starts_with(text, len, evicted)) {
        return kw_key_locks_enforced(&link->locks) && kw_blocking_applies(req) && !req->unblock.by_proxy &&
               !(req->flags & KW_REQF_CLOSE);
    }
    /* Only a script can forge this error, and on a node without the module it is the script's own. */
    if (req->flags & KW_REQF_SCRIPT && link->locks.module == KW_MODULE_ABSENT && !kw_link_is_replica(link))
        return false;
    /* Parts run only the proxy's own scripts (lua/rewrite/db_script.h), which are safe to repeat. */
    return req->parent ? kw_key_locks_caused_error(text, len) : kw_key_locks_is_rejection(text, len);
}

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
    if (req->slot >= 0 && kw_routing_table_is_open(worker, (unsigned)req->slot))
        kw_request_reply_error(worker, req, KW_STILL_MIGRATING, req->slot);
    else
        kw_request_reply_text(worker, req, text, strlen(text));
}

/* Returns the delay before the retry. */
static uint64_t note_rejection(struct kw_link *link, struct kw_request *req, uint64_t now_us) {
    link->node->rejection_rtt_us = now_us - req->sent_us;
    /* A follower waits for the request before it anyway, and its own keys may not be locked at all. */
    if (req->lock.follows && !(req->flags & KW_REQF_EXCLUSIVE)) {
        kw_key_locks_identify(link); /* so that the rejections of its next followers do not concern other links */
        return 0;
    }
    if (req->slot >= 0 && !req->lock.waits)
        kw_contention_add((unsigned)req->slot, KW_CONTENTION_REJECTED, kw_worker_now_s(link->worker));
    if (req->lock.waits < UINT8_MAX) req->lock.waits++;
    return req->lock.waits == 1 ? 0 : kw_key_locks_backoff_us(req->lock.waits);
}

/* Returns the delay before the retry, which gives older clients on other workers the time to queue up. */
static uint64_t note_eviction(struct kw_request *req, uint64_t now_us) {
    req->start_us = now_us;
    req->lock.waits = 0;
    req->unblock.has_blocked = true;
    return kw_key_locks_backoff_us(0);
}

bool kw_lock_retry_schedule(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    struct kw_worker *worker = link->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    kw_key_locks_note_rejection(link, text, len);
    kw_family_check_note_reply(link, text, len);
    link->node->rejection_us = now_us;
    bool is_fenced = kw_key_locks_caused_error(text, len) && kw_node_outage_record(link->node, text, len);
    if (is_fenced) kw_redirect_discount_stall(worker, req);
    if (kw_request_is_message(req)) kw_server_refresh_topology(worker->server); /* its slot is changing owners */
    if (kw_link_is_replica(link)) {
        req->attempts = 1; /* goes to the primary, because the replica may lag behind a key family move */
    } else if (req->slot >= 0 && !kw_lock_retry_may_reorder(link, req)) {
        kw_routing_table_mark_open(worker,
                                   (unsigned)req->slot); /* these reads have no tags, so send them one at a time */
    }
    req->flags &= ~(uint32_t)KW_REQF_QUEUE_ERROR;
    if (kw_watch_is_exec(req)) {
        (void)note_rejection(link, req, now_us);
        return kw_watch_renewal_retry(link, req, true); /* EXEC has ended the client's WATCH */
    }
    if (req->flags & KW_REQF_STREAMED) {
        kw_private_link_upload_take_back(link, req);
        return true;
    }
    if (!is_fenced && waits_for_parked(req, now_us)) {
        kw_request_reply_error(worker, req,
                               "PARKED A parked transaction holds a lock that this command needs. The "
                               "command did not run. " KW_PARKED_FIX);
        return false;
    }
    join_blocked_order(req);
    uint64_t delay_us =
        kw_starts_with(text, len, evicted) ? note_eviction(req, now_us) : note_rejection(link, req, now_us);
    req->rejected = true;
    req->pipeline->retry_window = 1;
    if (req->guard) req->guard = KW_GUARD_WANTED;
    if (!is_fenced && now_us - req->start_us >= kw_request_timeout_us(worker) / 2)
        check_family_pause(link->node, now_us);
    if (!kw_route_reply_outage(worker, req)) kw_lock_retry_reply_timeout(link->node, req);
    if (req->flags & KW_REQF_EXCLUSIVE) kw_private_link_finished(link, req);
    /* After the deadline, the request stays parked until kw_request_send_expire() fails it. */
    bool late = req->lock.waits && now_us - req->start_us >= kw_request_timeout_us(worker);
    kw_active_list_park(req, late ? kw_request_timeout_us(worker) : delay_us);
    return true;
}
