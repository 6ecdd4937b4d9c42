/* Chooses the members of a bundle and its form. request/send/bundle.c writes it. */
#include "proxy/order/bundle.h"

#include <sys/param.h>

#include "base/dialect.h"
#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "cluster/txn/shortcuts.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/locks.h"
#include "proxy/order/queue.h"
#include "proxy/order/redirect.h"
#include "proxy/order/strict.h"

enum {
    MAX_LOOKAHEAD = 4 * KW_BUNDLE_MAX_MEMBERS, /* how many requests to scan for members */
    MAX_BYTES = 16 * 1024,                     /* what a node reads from one client at a time */
    CREDITS = 8,                               /* unsuccessful waits for a bundle before a client stops waiting */
    MAX_MIGRATION_BACKOFF_US = 10 * 1000,
};

void kw_order_bundle_require(struct kw_request *req, bool needs_guard, bool needs_multi) {
    KW_ASSERT(req->state == KW_REQ_NEW && req->plan.flags & KW_REQF_MULTIKEY);
    if (needs_guard) req->order.guard = KW_GUARD_WANTED;
    req->order.needs_multi = needs_multi;
}

/* ---- Members */

/* Excludes commands that need special handling, were already redirected, or are subject to the script time limit. */
static bool can_be_member(const struct kw_request *req) {
    /* A wrapped script can take locks, which the rest of a MULTI would ignore. */
    const uint32_t alone = KW_REQF_ADMIN | KW_REQF_PUBLISH | KW_REQF_RUN | KW_REQF_WRAPPED_SCRIPT;
    if (req->state != KW_REQ_PARKED || req->order.must_fail || req->order.retries) return false;
    if (req->plan.flags & alone || req->plan.skipped_replies) return false;
    if (req->parent || req->attempt.target || req->order.awaits_store) return false;
    bool has_time_limit = kw_server_limits(req->pipeline->worker->server)->script_kill_us != 0;
    if (req->plan.flags & KW_REQF_SCRIPT && has_time_limit) return false;
    return req->plan.cmd->origin != KW_COMMAND_LEARNED && !(req->plan.cmd->flags & KW_CMD_NO_MULTI);
}

/* Such a request may concern the bundle's slot, whatever its own is. */
static bool ends_search(const struct kw_request *req) {
    return req->plan.flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE) || req->order.txn;
}

static void add_members(struct kw_order_bundle *bundle, struct kw_request *first) {
    size_t bytes = 0;
    bool is_at_head = !first->order.prev; /* nothing but the members so far precedes `req` */
    struct kw_request *req = first;
    for (unsigned seen = 0; req && seen < MAX_LOOKAHEAD; seen++, req = req->order.next) {
        if (ends_search(req) || bundle->count == KW_BUNDLE_MAX_MEMBERS) return;
        if (req->plan.slot != first->plan.slot) is_at_head = false;
        if (kw_order_strict_applies(req) && !is_at_head) return;
        if (req->plan.slot != first->plan.slot) continue;
        bytes += kw_frame_bytes(&req->frame);
        if (bytes > MAX_BYTES || !can_be_member(req)) return;
        bundle->members[bundle->count++] = req;
    }
}

/* Returns true if all later requests for its slot would have to wait for the request's reply. */
static bool holds_its_slot(const struct kw_request *req) {
    return kw_order_strict_applies(req) || (req->order.is_multikey && !kw_request_is_read(req));
}

static bool can_lead_others(const struct kw_request *req) {
    if (!kw_shortcuts_allow(KW_SHORTCUT_BUNDLES) || !holds_its_slot(req)) return false;
    /* A chain's rejection does not give its cause. Alone, the request gets its redirect, or waits for its lock. */
    if (req->order.lock_waits > 0) return false;
    return !kw_routing_is_open(&req->pipeline->worker->routes, req->plan.slot);
}

bool kw_order_bundle_collect(struct kw_order_bundle *bundle, struct kw_request *first) {
    if (!holds_its_slot(first) && !first->order.guard) return false;
    if (first->order.is_follower || first->order.is_timed) return false;
    bool can_have_others = first->plan.slot >= 0 && !first->pipeline->tracking;
    if (!can_have_others && !first->order.needs_multi && !first->order.guard) return false;
    bundle->members[0] = first;
    bundle->count = 0;
    if (can_have_others && can_lead_others(first)) add_members(bundle, first);
    bundle->count = MAX(bundle->count, 1);
    return true;
}

/* ---- The form */

static bool command_may_unblock(const struct kw_command *cmd) {
    const uint64_t categories = KW_ACL_LIST | KW_ACL_SORTEDSET | KW_ACL_GEO | KW_ACL_STREAM | KW_ACL_KEYSPACE;
    if (cmd->flags & KW_CMD_READONLY) return false;
    return cmd->acl_categories & categories || cmd->origin == KW_COMMAND_LEARNED;
}

/* Returns true if the request may end the wait of a blocked client. */
static bool may_unblock(const struct kw_request *req) {
    if (!(req->plan.cmd->acl_categories & KW_ACL_SCRIPTING)) return command_may_unblock(req->plan.cmd);
    if (!req->plan.script || !req->plan.script->text.data) return true;
    const struct kw_script_facts *facts = kw_script_get_facts(req->plan.script);
    for (size_t i = 0; i < facts->literal_count; i++) {
        if (command_may_unblock(facts->literals[i].cmd)) return true;
    }
    return facts->flags & (KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_HIDDEN_CALLS);
}

/* Returns how many of the first members can share a MULTI, and still have the results of separate commands. */
static unsigned multi_length(struct kw_request *const *members, unsigned count) {
    for (unsigned length = 1; length < count; length++) {
        const struct kw_request *last = members[length - 1];
        /* A blocked worker would not get the job that this member pushes before the next member trims the list. */
        if (may_unblock(last)) return length;
        /* A sliding window that stores TIME would count all calls of one MULTI as a single call. */
        if (last->plan.flags & KW_REQF_READS_TIME && kw_dialect_has(KW_DIALECT_FREEZES_TIME)) return length;
    }
    return count;
}

/* After ASK, the request goes to a node that has its keys. */
static bool needs_guard(const struct kw_request *req) {
    return req->order.guard == KW_GUARD_WANTED && !req->attempt.target;
}

bool kw_order_bundle_plan(struct kw_order_bundle *bundle, enum kw_module_state module, bool can_chain) {
    KW_ASSERT(bundle->count > 1 || !can_chain);
    const struct kw_request *first = bundle->members[0];
    struct kw_order_queue *queue = &first->pipeline->order;
    /* Outside a chain, a lock could stop one transaction, but not the next. */
    if (!can_chain && kw_order_locks_may_reorder(first, module))
        bundle->count = multi_length(bundle->members, bundle->count);
    if (bundle->count > 1) {
        queue->bundle_credits = CREDITS;
    } else {
        if (queue->bundle_credits > 0) queue->bundle_credits--;
        if (!needs_guard(first) && !first->order.needs_multi) return false;
    }
    bundle->uses_multi = !can_chain;
    for (unsigned i = 0; i < bundle->count; i++) {
        bundle->members[i]->order.is_follower = i > 0;
        if (bundle->members[i]->order.needs_multi) bundle->uses_multi = true;
    }
    bool is_one_multi = bundle->uses_multi && multi_length(bundle->members, bundle->count) == bundle->count;
    bundle->is_chain = can_chain && !is_one_multi;
    return true;
}

/* ---- Transactions */

bool kw_order_bundle_next_multi(const struct kw_order_bundle *bundle, struct kw_order_multi *multi) {
    KW_ASSERT(bundle->uses_multi);
    bool is_first = !multi->members;
    unsigned done = is_first ? 0 : (unsigned)(multi->members - bundle->members) + multi->count;
    if (done == bundle->count) return false;
    multi->members = bundle->members + done;
    multi->count = multi_length(multi->members, bundle->count - done);
    multi->stands_alone = is_first && !bundle->is_chain;
    /* A chain replaces the guard. Without one, a migration that stops one MULTI must also stop those after it. */
    multi->has_guard = !is_first && !bundle->is_chain;
    for (unsigned i = 0; multi->stands_alone && i < multi->count; i++) {
        if (needs_guard(multi->members[i])) multi->has_guard = true;
    }
    return true;
}

/* The node can reject even a single-key member with its transaction, and run a later command on that key. */
void kw_order_bundle_note_multi_sent(const struct kw_order_multi *multi) {
    if (multi->stands_alone) return;
    for (unsigned i = 0; i < multi->count; i++) kw_order_queue_mark_multikey(multi->members[i]);
}

/* The script never runs without its guard, even if the migration takes all of its time. */
static void wait_for_migration(struct kw_request *req) {
    struct kw_worker *worker = req->pipeline->worker;
    uint64_t waited_us = kw_worker_now_us(worker) - req->start_us;
    kw_request_reply_error(worker, req,
                           "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The script did not run.",
                           req->plan.slot);
    kw_order_queue_park(req, MIN(waited_us / 4, MAX_MIGRATION_BACKOFF_US));
}

void kw_order_bundle_resend_member(struct kw_request *req, const char *text, size_t len) {
    enum kw_node_error_kind kind = kw_node_error_find(text, len)->kind;
    bool is_migrating = kind == KW_NODE_ERROR_ASK || kind == KW_NODE_ERROR_SPLIT || kind == KW_NODE_ERROR_TRYAGAIN;
    if (req->order.retries == 0) req->order.retries = 1; /* which keeps it out of later bundles */
    if (req->order.guard && is_migrating) {
        wait_for_migration(req);
        return;
    }
    if (req->order.guard) req->order.guard = KW_GUARD_SKIP_ONCE;
    if (len > 0) kw_order_redirect_keep_error(req, text, len);
    kw_order_queue_park(req, 0);
}

void kw_order_bundle_drop_multi(struct kw_request *req) {
    req->order.needs_multi = false;
}
