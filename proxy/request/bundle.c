/* Collects a bundle, wraps it in MULTI and EXEC, and parks its members again if the node rejects it. */
#include "proxy/request/bundle.h"

#include <stdio.h>
#include <string.h>

#include "base/error.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active.h"
#include "proxy/request/locked.h"
#include "proxy/request/slots.h"
#include "proxy/scripting/load.h"
#include "proxy/upstream/link.h"

enum {
    MAX_MEMBERS = 64,
    MAX_LOOKAHEAD = 4 * MAX_MEMBERS, /* how many requests to scan for members */
    MAX_BYTES = 16 * 1024,           /* what a node reads from one client at a time */
    BUNDLE_CREDITS = 8,              /* unsuccessful waits before a client stops batching */
};

/* Excludes commands that need special handling, were already rejected, or are subject to the script time limit. */
static bool can_bundle(const struct kw_request *req) {
    const uint32_t alone = KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE | KW_REQF_STREAMED | KW_REQF_ADMIN | KW_REQF_DURABLE |
                           KW_REQF_WATCH | KW_REQF_PUBLISH | KW_REQF_RUN;
    const struct kw_worker *worker = req->pipeline->worker;
    if (req->flags & alone || req->skip_total || req->parent || req->target || req->attempts) return false;
    if (req->wrapped_script) return false; /* it can take locks, which the rest of a MULTI would ignore */
    if (req->flags & KW_REQF_SCRIPT && kw_server_limits(worker->server)->script_kill_us) return false;
    return req->cmd->origin != KW_COMMAND_LEARNED && !(req->cmd->flags & KW_CMD_NO_MULTI);
}

/* Returns true if the request needs a guard and can be sent with one. */
static bool needs_guard(const struct kw_request *req) {
    return req->guard == KW_GUARD_WANTED && !req->target;
}

static int send_guard(struct kw_link *link, int slot) {
    /* Unlike EXISTS, this does not count as a miss. */
    char text[64];
    int len = snprintf(text, sizeof(text), "*3\r\n$6\r\nMEMORY\r\n$5\r\nUSAGE\r\n$13\r\nkeyway:{%.*s}\r\n",
                       (int)KW_SLOT_TAG_LEN, kw_slot_tag((unsigned)slot));
    return kw_link_send_internal(link, NULL, text, (size_t)len);
}

/* Collects the requests that can be bundled, in order, starting with `first`. */
static unsigned collect(struct kw_request *first, struct kw_request *members[MAX_MEMBERS]) {
    unsigned count = 0, seen = 0;
    size_t bytes = 0;
    for (struct kw_request *req = first; req && count < MAX_MEMBERS && seen++ < MAX_LOOKAHEAD; req = req->active_next) {
        if (req->flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE)) break;
        if (req->slot != first->slot) continue;
        bytes += kw_frame_bytes(&req->frame);
        if (req->state != KW_REQ_PARKED || req->overtaken || bytes > MAX_BYTES || !can_bundle(req)) break;
        members[count++] = req;
    }
    return count;
}

/* Sends one member. Its script was loaded earlier, because SCRIPT LOAD must not appear inside the transaction. */
static int send_member(struct kw_link *link, struct kw_request *req) {
    uint32_t calls = req->flags & KW_REQF_RUNS_SCRIPTS;
    kw_dispatch_unpark(req);
    req->flags &= ~calls;
    req->follows = false;
    int err = link->closing ? KW_ENOMEM : kw_link_send(link, req, NULL, 0);
    req->flags |= calls;
    return err;
}

/* The replies arrive together. Splits the time evenly, so that fast scripts do not look slow. */
static void share_time(struct kw_link *link, const struct kw_request *opener) {
    uint64_t now_us = kw_worker_now_us(link->worker), share_us = (now_us - opener->sent_us) / opener->part_index;
    struct kw_request *req = link->head;
    for (uint32_t i = 0; i < opener->part_index; i++, req = req->link_next) req->sent_us = now_us - share_us;
}

/*
 * Parks a script while its slot migrates. A large slot can take long, so after half of request-timeout the script runs
 * unguarded, as for any cluster client. Scripts in a numbered database keep waiting, to match a single Redis.
 */
static void wait_for_migration(struct kw_worker *worker, struct kw_request *req) {
    enum { MAX_BACKOFF_US = 10 * 1000 };
    uint64_t waited_us = kw_worker_now_us(worker) - req->start_us;
    bool database = req->ns && kw_namespace_is_single_slot(kw_namespace_get(req->ns));
    if (!database && waited_us > kw_request_timeout_us(worker) / 2) req->guard = KW_GUARD_NONE;
    kw_request_reply_error(worker, req,
                           "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The script did not run.",
                           req->slot);
    kw_dispatch_park(req, waited_us / 4 < MAX_BACKOFF_US ? waited_us / 4 : MAX_BACKOFF_US);
}

/* `text` starts the reply to EXEC, or is the first error before it. The link's next requests are the members. */
static void on_exec_reply(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    /* EXEC returns nil if the slot's locks have changed since they were watched. */
    bool locked = text[0] == '_' || kw_starts_with(text, len, "*-") || kw_reply_is_lock_rejection(text, len);
    if (text[0] == '*' && !locked) {
        share_time(link, opener);
        return;
    }
    bool migrating = kw_resp_is_error(text, len, "ASK") || kw_resp_is_error(text, len, "TRYAGAIN");
    for (uint32_t i = 0; i < opener->part_index + (opener->guard != KW_GUARD_NONE); i++) {
        struct kw_request *req = kw_link_pop(link);
        if (!req->pipeline) {
            kw_request_free(link->worker, req); /* the guard, or its client has disconnected */
            continue;
        }
        if (locked && kw_locked_retry(link, req, text, len)) continue;
        if (req->attempts == 0) req->attempts++;
        if (req->guard && migrating) {
            wait_for_migration(link->worker, req);
            continue;
        }
        if (req->guard) req->guard = KW_GUARD_SKIP_ONCE; /* retry it alone to get the actual redirect */
        kw_dispatch_park(req, 0);
    }
}

/* Sends MULTI. The returned request represents the bundle in checks for long-running scripts. */
static struct kw_request *open_bundle(struct kw_link *link, struct kw_request *const *members, unsigned count) {
    static const struct kw_reply_handler handler = {.reply = on_exec_reply, .opens_bundle = true};
    uint32_t script = 0;
    bool guarded = false, watching = false;
    for (unsigned i = 0; i < count; i++) {
        script |= members[i]->flags & KW_REQF_SCRIPT;
        guarded |= needs_guard(members[i]);
        if (members[i]->flags & KW_REQF_RUNS_SCRIPTS) kw_script_prepare(link, members[i], NULL, 0);
    }
    if (kw_link_set_no_touch(link, members[0]->pipeline->no_touch) || kw_locked_reserve(link, members[0])) return NULL;
    if (kw_locked_is_possible(link, members[0]) && kw_key_locks_watch(link, members[0]->slot, &watching)) return NULL;
    if (kw_link_send_internal(link, &handler, KW_RESP_MULTI, strlen(KW_RESP_MULTI))) return NULL;
    struct kw_request *opener = link->tail;
    opener->flags |= script;
    opener->part_index = count;
    opener->skip = 1 + count + guarded;
    opener->guard = guarded ? KW_GUARD_WANTED : KW_GUARD_NONE;
    if (count == 1) opener->cmd = members[0]->cmd;
    link->repeated++; /* some members may have waited a long time */
    return opener;
}

bool kw_bundle_send(struct kw_link *link, struct kw_request *first) {
    struct kw_request *members[MAX_MEMBERS];
    struct kw_pipeline *pipeline = first->pipeline;
    if (first->slot < 0 || pipeline->tracking) return false;
    bool alone = first->flags & KW_REQF_READONLY || kw_slots_is_open(link->worker, (unsigned)first->slot);
    unsigned count = alone ? 0 : collect(first, members), sent = 0;
    if (count >= 2) {
        pipeline->bundle_credits = BUNDLE_CREDITS;
    } else {
        if (pipeline->bundle_credits > 0) pipeline->bundle_credits--;
        if (!needs_guard(first)) return false;
        members[0] = first;
        count = 1;
    }
    struct kw_request *opener = open_bundle(link, members, count);
    if (!opener) return false;
    while (sent < count && send_member(link, members[sent]) == 0) sent++;
    if (sent < count || (opener->guard && send_guard(link, first->slot)) ||
        kw_link_send_untracked(link, KW_RESP_EXEC, strlen(KW_RESP_EXEC))) {
        /* Nothing runs without EXEC. Closing the link parks the members that were sent. */
        if (sent < count) kw_dispatch_park(members[sent], 0);
        kw_link_close(link, "out of memory");
        return true;
    }
    for (unsigned i = 0; i < count; i++) members[i]->link_end = link->enqueued;
    return true;
}
