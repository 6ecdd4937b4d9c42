/* See bundle.h. */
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
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_load.h"

enum {
    MOST = 64,
    AHEAD = 4 * MOST,       /* so far behind the first one the others are looked for */
    BYTES_MOST = 16 * 1024, /* as much as a node reads of a pipeline before it turns to other clients */
    HOPES = 8,              /* so often a client's command waits for others in vain, after some came */
};

/* What has a form or a way of its own goes alone; so does what was refused before, or would be ended for its length. */
static bool fits(const struct kw_request *req) {
    const uint32_t alone = KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE | KW_REQF_STREAMED | KW_REQF_ADMIN | KW_REQF_DURABLE |
                           KW_REQF_WATCH | KW_REQF_PUBLISH | KW_REQF_RUN | KW_REQF_CACHING_YES | KW_REQF_CACHING_NO;
    const struct kw_worker *worker = req->pipeline->worker;
    if (req->flags & alone || req->skip_total || req->parent || req->target || req->attempts) return false;
    if (req->wrapped_script) return false; /* it can take locks, which the rest of a MULTI would ignore */
    if (req->flags & KW_REQF_SCRIPT && kw_server_limits(worker->server)->script_kill_us) return false;
    return req->cmd->origin != KW_COMMAND_LEARNED && !(req->cmd->flags & KW_CMD_NO_MULTI);
}

/* Whether it can go with a guard, if only by itself. */
static bool takes_guard(const struct kw_request *req) {
    return req->guard == KW_GUARD_WANTED && !req->target;
}

static int send_guard(struct kw_link *link, int slot) {
    /* Unlike EXISTS, this does not count as a miss. */
    char text[64];
    int len = snprintf(text, sizeof(text), "*3\r\n$6\r\nMEMORY\r\n$5\r\nUSAGE\r\n$13\r\nkeyway:{%.*s}\r\n",
                       (int)KW_SLOT_TAG_LEN, kw_slot_tag((unsigned)slot));
    return kw_link_send_internal(link, NULL, text, (size_t)len);
}

/* Those that may go together, in order; `first` is one of them. */
static unsigned collect(struct kw_request *first, struct kw_request *members[MOST]) {
    unsigned count = 0, seen = 0;
    size_t bytes = 0;
    for (struct kw_request *req = first; req && count < MOST && seen++ < AHEAD; req = req->active_next) {
        if (req->flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE)) break;
        if (req->slot != first->slot) continue;
        bytes += kw_frame_bytes(&req->frame);
        if (req->state != KW_REQ_PARKED || req->overtaken || bytes > BYTES_MOST || !fits(req)) break;
        members[count++] = req;
    }
    return count;
}

/* Sends one of them. SCRIPT LOAD may not come between them, and its script is known already. */
static int send_member(struct kw_link *link, struct kw_request *req) {
    uint32_t calls = req->flags & KW_REQF_RUNS_SCRIPTS;
    kw_dispatch_unpark(req);
    req->flags &= ~calls;
    req->follows = false;
    int err = link->closing ? KW_ENOMEM : kw_link_send(link, req, NULL, 0);
    req->flags |= calls;
    return err;
}

/* They are answered all at once: each counts with its share of the time, or the quickest script would look slow. */
static void share_time(struct kw_link *link, const struct kw_request *opener) {
    uint64_t now_us = kw_worker_now_us(link->worker), share_us = (now_us - opener->sent_us) / opener->part_index;
    struct kw_request *req = link->head;
    for (uint32_t i = 0; i < opener->part_index; i++, req = req->link_next) req->sent_us = now_us - share_us;
}

/*
 * The slot is not whole. One with very many keys may stay so for long: after half of its time a script takes its
 * chance, as that of any cluster client does. But not in a numbered database, which promises to be like one Redis.
 */
static void hold(struct kw_worker *worker, struct kw_request *req) {
    enum { PAUSE_MOST_US = 10 * 1000 };
    uint64_t waited_us = kw_worker_now_us(worker) - req->start_us;
    bool database = req->space && kw_space_is_whole(kw_space_of(req->space));
    if (!database && waited_us > kw_request_timeout_us(worker) / 2) req->guard = KW_GUARD_NONE;
    kw_request_reply_error(worker, req,
                           "TRYAGAIN Slot %d was still migrating after 'request-timeout'. The script did not run.",
                           req->slot);
    kw_dispatch_park(req, waited_us / 4 < PAUSE_MOST_US ? waited_us / 4 : PAUSE_MOST_US);
}

/* `text` starts the reply to EXEC, or is the first error before it. The link's next requests are the members. */
static void on_exec_reply(struct kw_link *link, struct kw_request *opener, const char *text, size_t len) {
    /* EXEC returns nil if the slot's locks have changed since they were watched. */
    bool locked = text[0] == '_' || kw_starts_with(text, len, "*-") || kw_reply_is_lock_rejection(text, len);
    if (text[0] == '*' && !locked) {
        share_time(link, opener);
        return;
    }
    bool halved = kw_resp_is_error(text, len, "ASK") || kw_resp_is_error(text, len, "TRYAGAIN");
    for (uint32_t i = 0; i < opener->part_index + (opener->guard != KW_GUARD_NONE); i++) {
        struct kw_request *req = kw_link_pop(link);
        if (!req->pipeline) {
            kw_request_free(link->worker, req); /* the guard, or its client has gone */
            continue;
        }
        if (locked && kw_locked_retry(link, req, text, len)) continue;
        if (req->attempts == 0) req->attempts++;
        if (req->guard && halved) {
            hold(link->worker, req);
            continue;
        }
        if (req->guard) req->guard = KW_GUARD_SPARED; /* alone it gets the node's reason, and follows that */
        kw_dispatch_park(req, 0);
    }
}

/* Whoever watches over long scripts sees the opener, while one of the bundle runs. */
static struct kw_request *begin(struct kw_link *link, struct kw_request *const *members, unsigned count) {
    static const struct kw_reply_handler handler = {.reply = on_exec_reply, .opens_bundle = true};
    uint32_t script = 0;
    bool guarded = false, watching = false;
    for (unsigned i = 0; i < count; i++) {
        script |= members[i]->flags & KW_REQF_SCRIPT;
        guarded |= takes_guard(members[i]);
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
    link->repeated++; /* some may have waited for long */
    return opener;
}

bool kw_bundle_send(struct kw_link *link, struct kw_request *first) {
    struct kw_request *members[MOST];
    struct kw_pipeline *pipeline = first->pipeline;
    if (first->slot < 0 || pipeline->tracking) return false;
    bool alone = first->flags & KW_REQF_READONLY || kw_slots_is_open(link->worker, (unsigned)first->slot);
    unsigned count = alone ? 0 : collect(first, members), sent = 0;
    if (count >= 2) {
        pipeline->bundle_hopes = HOPES;
    } else {
        if (pipeline->bundle_hopes > 0) pipeline->bundle_hopes--;
        if (!takes_guard(first)) return false;
        members[0] = first;
        count = 1;
    }
    struct kw_request *opener = begin(link, members, count);
    if (!opener) return false;
    while (sent < count && send_member(link, members[sent]) == 0) sent++;
    if (sent < count || (opener->guard && send_guard(link, first->slot)) ||
        kw_link_send_unanswered(link, KW_RESP_EXEC, strlen(KW_RESP_EXEC))) {
        /* Without EXEC nothing runs. What is on the link is parked again when that is lost. */
        if (sent < count) kw_dispatch_park(members[sent], 0);
        kw_link_close(link, "out of memory");
        return true;
    }
    for (unsigned i = 0; i < count; i++) members[i]->link_end = link->enqueued;
    return true;
}
