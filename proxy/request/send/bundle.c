/*
 * The two forms of a bundle on the wire:
 *
 *   KW.BUNDLE, KW.CHAIN:<slot>:<id> command, KW.CHAIN:<slot>:<id> command ...     :<id> reply reply ...
 *   MULTI command command ... EXEC                                               +OK +QUEUED +QUEUED ... *2 reply reply
 *
 * An internal request, the opener, takes the reply to KW.BUNDLE, or everything up to the header of EXEC's reply. Its
 * number is that of its members, which then get their replies as usual.
 */
#include "proxy/request/send/bundle.h"

#include <stdio.h>
#include <string.h>

#include "base/error.h"
#include "base/resp/command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/retry/lock_retry.h"
#include "proxy/request/retry/rejection.h"
#include "proxy/request/send/transmit.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/script_preload.h"

/* Sends what the members need, such as SCRIPT LOAD, which must not come between them. Returns 0 or KW_ENOMEM. */
static int prepare_members(struct kw_link *link, struct kw_request *const *members, unsigned count) {
    KW_ASSERT(count > 0 && count <= KW_BUNDLE_MAX_MEMBERS);
    for (unsigned i = 0; i < count; i++) {
        if (members[i]->plan.flags & KW_REQF_RUNS_SCRIPTS) kw_script_preload_prepare(link, members[i], NULL, 0);
    }
    link->repeated++; /* some members may have waited a long time */
    if (kw_link_match_protocol(link, members[0])) return KW_ENOMEM;
    return kw_link_set_no_touch(link, members[0]->pipeline->no_touch);
}

/* Sends one prepared member, with `tag` unless that is NULL. Returns 0, or KW_ENOMEM and leaves it parked. */
static int send_member(struct kw_link *link, struct kw_request *req, const struct kw_arg *tag) {
    if (kw_link_is_closing(link)) return KW_ENOMEM;
    kw_order_queue_unpark(req);
    req->attempt.is_bundled = true;
    int err = tag ? kw_link_request_send_prefixed(link, req, NULL, 0, tag) : kw_link_request_send(link, req, NULL, 0);
    if (err) kw_order_retry_resend(req, KW_RETRY_AT_ONCE);
    return err;
}

/* The replies arrive together. Splits the time evenly, so that fast scripts do not look slow. */
static void share_time(struct kw_link *link, const struct kw_request *opener) {
    uint32_t count = opener->internal.number;
    KW_ASSERT(count > 0);
    uint64_t now_us = kw_worker_now_us(link->worker), share_us = (now_us - opener->attempt.sent_us) / count;
    struct kw_request *req = link->head;
    for (uint32_t i = 0; i < count; i++, req = req->attempt.link_next) req->attempt.sent_us = now_us - share_us;
}

/* ---- Chains */

static void on_chain_opened(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    kw_key_locks_note_bundle(link, text, len);
    if (opener->internal.number > 0) share_time(link, opener);
}

static int open_chain(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_chain_opened};
    static const char command[] = "*1\r\n$9\r\nKW.BUNDLE\r\n";
    return kw_link_send_internal(link, &handler, command, sizeof(command) - 1);
}

/* Returns true if the link can carry chains. If that is not known yet, sends an empty one to find out. */
static bool probe_chains(struct kw_link *link) {
    kw_key_locks_identify(link);
    return link->locks.connection_id && !link->locks.refuses_bundles;
}

/* Returns false if nothing was sent. */
static bool send_chain(struct kw_link *link, const struct kw_order_bundle *bundle) {
    if (prepare_members(link, bundle->members, bundle->count) || open_chain(link)) return false;
    struct kw_request *opener = link->tail;
    char buffer[KW_ORDER_TAG_MAX];
    struct kw_arg tag = kw_key_locks_chain_tag(link, bundle->members[0]->plan.slot, buffer);
    for (unsigned i = 0; i < bundle->count; i++) {
        if (send_member(link, bundle->members[i], &tag)) {
            kw_link_close(link, "out of memory"); /* this parks the members that were queued */
            return true;
        }
    }
    opener->internal.number = bundle->count;
    return true;
}

/* ---- The reply to a transaction */

static void note_members_ran(struct kw_link *link, const struct kw_request *opener) {
    struct kw_request *req = link->head;
    for (uint32_t i = 0; i < opener->internal.number; i++, req = req->attempt.link_next)
        req->attempt.has_run = req->order.needs_multi;
}

/* Handles the rejection of a transaction as that of its only member. Returns true if that is resent in MULTI. */
static bool resend_in_multi(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    kw_order_redirect_keep_error(req, text, len);
    if (kw_request_rejection_handle(link, req, text, len)) return true;
    kw_request_clear_reply(link->worker, req);
    kw_order_bundle_drop_multi(req);
    return false;
}

/* EXEC returns nil if the slot's locks have changed since they were watched. */
static bool is_locked(const char *text, size_t len) {
    return text[0] == '_' || kw_starts_with(text, len, "*-") || kw_key_locks_is_rejection(text, len);
}

/*
 * `text` starts the reply to EXEC, or is the first error before it. The link's next requests are the members, and then
 * the guard if there is one.
 */
static void finish_multi(struct kw_link *link, const struct kw_request *opener, bool has_guard, const char *text,
                         size_t len) {
    bool was_locked = is_locked(text, len);
    if (text[0] == '*' && !was_locked) {
        share_time(link, opener);
        note_members_ran(link, opener);
        return;
    }
    uint32_t count = opener->internal.number + has_guard;
    for (uint32_t i = 0; i < count; i++) {
        struct kw_request *req = kw_link_pop(link);
        if (!req->pipeline) {
            kw_request_free(link->worker, req); /* the guard, or its client has disconnected */
            continue;
        }
        if (was_locked && kw_lock_retry_schedule(link, req, text, len)) continue;
        if (count == 1 && req->order.needs_multi && resend_in_multi(link, req, text, len)) continue;
        kw_order_bundle_resend_member(req, text, was_locked ? 0 : len);
    }
}

static void on_exec_reply(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    finish_multi(link, opener, false, text, len);
}

static void on_guarded_exec_reply(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    finish_multi(link, opener, true, text, len);
}

/* ---- Sending transactions */

/* Sends what must precede MULTI. Returns 0 or KW_ENOMEM. */
static int prepare_multi(struct kw_link *link, const struct kw_order_multi *multi) {
    const struct kw_request *first = multi->members[0];
    if (prepare_members(link, multi->members, multi->count)) return KW_ENOMEM;
    if (kw_request_transmit_reservation(link, first)) return KW_ENOMEM;
    bool needs_watch = multi->stands_alone && kw_order_locks_may_reorder(first, link->locks.module), is_watching;
    if (needs_watch && kw_key_locks_watch(link, first->plan.slot, &is_watching)) return KW_ENOMEM;
    return kw_link_send_asking(link, first);
}

/* Sends MULTI. Its request represents the members in the checks for long-running scripts. Returns 0 or KW_ENOMEM. */
static int open_multi(struct kw_link *link, const struct kw_order_multi *multi) {
    static const struct kw_reply_handler plain = {.reply = on_exec_reply, .opens_bundle = true};
    static const struct kw_reply_handler guarded = {.reply = on_guarded_exec_reply, .opens_bundle = true};
    if (prepare_multi(link, multi)) return KW_ENOMEM;
    if (kw_link_send_internal(link, multi->has_guard ? &guarded : &plain, KW_RESP_MULTI, strlen(KW_RESP_MULTI)))
        return KW_ENOMEM;
    struct kw_request *opener = link->tail;
    for (unsigned i = 0; i < multi->count; i++) opener->plan.flags |= multi->members[i]->plan.flags & KW_REQF_SCRIPT;
    if (multi->count == 1) opener->plan.cmd = multi->members[0]->plan.cmd;
    opener->internal.number = multi->count;
    opener->attempt.skip = 1 + multi->count + multi->has_guard;
    return 0;
}

static int send_guard(struct kw_link *link, int slot) {
    /* Unlike EXISTS, this does not count as a miss. */
    char text[64];
    int len = snprintf(text, sizeof(text), "*3\r\n$6\r\nMEMORY\r\n$5\r\nUSAGE\r\n$13\r\nkeyway:{%.*s}\r\n",
                       (int)KW_SLOT_TAG_LEN, kw_slot_tag((unsigned)slot));
    return kw_link_send_internal(link, NULL, text, (size_t)len);
}

static int send_exec(struct kw_link *link, int slot, bool is_chained) {
    if (!is_chained) return kw_link_send_untracked(link, KW_RESP_EXEC, strlen(KW_RESP_EXEC));
    char buffer[KW_ORDER_TAG_MAX], text[KW_ORDER_TAG_MAX + sizeof(KW_RESP_EXEC)];
    struct kw_arg tag = kw_key_locks_chain_tag(link, slot, buffer);
    int len = snprintf(text, sizeof(text), "*2\r\n%.*s$4\r\nEXEC\r\n", KW_ARG(tag));
    return kw_link_send_untracked(link, text, (size_t)len);
}

/* Sends everything after MULTI. Returns 0 or KW_ENOMEM. */
static int fill_multi(struct kw_link *link, const struct kw_order_multi *multi, bool is_chained) {
    int slot = multi->members[0]->plan.slot;
    for (unsigned i = 0; i < multi->count; i++) {
        if (send_member(link, multi->members[i], NULL)) return KW_ENOMEM;
    }
    if (multi->has_guard && send_guard(link, slot)) return KW_ENOMEM;
    if (send_exec(link, slot, is_chained)) return KW_ENOMEM;
    /* No member runs before all of EXEC has been written. */
    for (unsigned i = 0; i < multi->count; i++) multi->members[i]->attempt.link_end = link->enqueued;
    kw_order_bundle_note_multi_sent(multi);
    return 0;
}

/* Returns false if nothing was sent. */
static bool send_multis(struct kw_link *link, const struct kw_order_bundle *bundle) {
    if (bundle->is_chain && open_chain(link)) return false;
    bool has_sent = false;
    for (struct kw_order_multi multi = {0}; kw_order_bundle_next_multi(bundle, &multi);) {
        if (open_multi(link, &multi)) break;
        has_sent = true;
        /* Closing the link parks the members that were sent. */
        if (fill_multi(link, &multi, bundle->is_chain)) kw_link_close(link, "out of memory");
        if (kw_link_is_closing(link)) break;
    }
    return has_sent;
}

/* Only the first member has been routed. */
static unsigned count_admitted(const struct kw_link *link, const struct kw_order_bundle *bundle) {
    unsigned count = 1;
    for (; count < bundle->count; count++) {
        const struct kw_request_plan *plan = &bundle->members[count]->plan;
        if (plan->flags & KW_REQF_DURABLE && !kw_durable_may_send(link->node, plan->durability)) break;
    }
    return count;
}

bool kw_request_bundle_send(struct kw_link *link, struct kw_request *first) {
    struct kw_order_bundle bundle;
    if (!kw_order_bundle_collect(&bundle, first)) return false;
    bundle.count = count_admitted(link, &bundle);
    bool can_chain = bundle.count > 1 && probe_chains(link);
    if (!kw_order_bundle_plan(&bundle, link->locks.module, can_chain)) return false;
    return bundle.uses_multi ? send_multis(link, &bundle) : send_chain(link, &bundle);
}
