/*
 * Replies of a node. Each belongs to the first request in flight on the link.
 * It is copied (or referred to) once into the client's output. Only errors are
 * read, because redirects must not reach the client.
 *
 * When a link is lost, a request in flight that was not written in full did not
 * run, and is sent again. So are reads and blocking commands. Any other is
 * answered with -INDOUBT, for nobody can know whether it ran.
 */
#include "proxy/request/reply.h"

#include <string.h>

#include "base/base.h"
#include "base/resp/reader.h"
#include "proxy/core/blocked_order.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/abandoned.h"
#include "proxy/request/active.h"
#include "proxy/request/blocking.h"
#include "proxy/request/complete.h"
#include "proxy/request/durable.h"
#include "proxy/request/element_cursor.h"
#include "proxy/request/exclusive.h"
#include "proxy/request/fence.h"
#include "proxy/request/locked.h"
#include "proxy/request/names.h"
#include "proxy/request/order.h"
#include "proxy/request/redirect.h"
#include "proxy/request/watch.h"
#include "proxy/upstream/link.h"

enum {
    STREAM_FROM = 64 * 1024,
    ERROR_READ_MAX = 512,
    OWN_READ_MAX = 1024,
    REFUSED_OFTEN = 16,
    ANSWER_US = 100 * 1000,
    WAIT_GRACE_US = 500 * 1000
};

/* A node that was busy has run a request, so it is free again. */
static void end_busy(struct kw_link *link, const struct kw_request *req) {
    if (req->reply_type == '-' || (req->cmd && req->cmd->flags & KW_CMD_ALLOW_BUSY)) return;
    link->node->busy.since_us = 0;
    kw_dispatch_retry_all(link->worker);
}

/* The request is through with its link. False: it still waits there for replicas to have what it wrote. */
static bool leaves_link(struct kw_link *link, struct kw_request *req) {
    if (req->flags & KW_REQF_DURABLE && req->pipeline && kw_durable_needs_replicas(link, req)) return false;
    if (req->flags & KW_REQF_EXCLUSIVE) {
        kw_exclusive_finished(link, req);
        kw_upload_forget(req);
    }
    return true;
}

static void finish(struct kw_link *link, struct kw_request *req) {
    if (KW_LIKELY(!(req->flags & KW_REQF_UNBOUNDED))) {
        kw_histogram_observe(&link->node->times, kw_worker_now_us(link->worker) - req->sent_us);
    }
    if (KW_UNLIKELY(link->node->busy.since_us)) end_busy(link, req);
    bool replicates = KW_UNLIKELY(req->flags & (KW_REQF_EXCLUSIVE | KW_REQF_DURABLE)) && !leaves_link(link, req);
    if (KW_UNLIKELY(req->pipeline && req->pipeline->parked > 0)) {
        if (req->rejected && req->pipeline->retry_window < UINT8_MAX) req->pipeline->retry_window++;
        if (req->reply_type != '-') kw_order_note_ran(req);
    }
    kw_dispatch_forget(req);
    if (KW_UNLIKELY(replicates)) {
        kw_durable_answered(link, req);
    } else {
        kw_request_complete(link->worker, req);
    }
}

/*
 * EXEC was refused because of a queued command. The client was told QUEUED for that, so it gets the reason now, in
 * the words that Redis has for a transaction that cannot begin. `text` begins with the reason.
 */
static void reply_aborted(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len) {
    size_t end = kw_resp_line_len(text, len);
    size_t start = end > 5 && kw_starts_with(text, end, "-ERR ") ? 5 : kw_starts_with(text, end, "-");
    kw_request_reply_error(worker, req, "EXECABORT Transaction discarded because of: %.*s", (int)(end - start),
                           text + start);
}

/*
 * The node has ended a blocking command because the process or the client ends. Nothing was taken, and the client is
 * closed without a reply.
 */
static void end_if_unblocked(struct kw_request *req, const char *text, size_t len) {
    if (!kw_starts_with(text, len, "-UNBLOCKED client unblocked")) return;
    struct kw_request *whole = req->parent ? req->parent : req;
    whole->flags |= KW_REQF_SILENT | KW_REQF_CLOSE;
}

/* The whole reply is an error: a redirect is acted on, anything else is the client's. */
static void error_done(struct kw_link *link, const char *text, size_t len) {
    struct kw_request *req = kw_link_pop(link);
    if (link->worker->draining || (req->pipeline && req->pipeline->ended)) end_if_unblocked(req, text, len);
    bool again = kw_redirect_handle(link, req, text, len);
    if (!again || !kw_node_busy_means(text, len)) kw_node_errors_note(link->node, text, len);
    if (again) {
        /* Two errors were kept of a transaction; neither is its reply. */
        if (req->flags & KW_REQF_QUEUE_ERROR) kw_request_clear_reply(link->worker, req);
        return;
    }
    if (req->flags & KW_REQF_QUEUE_ERROR) reply_aborted(link->worker, req, text, len);
    if (KW_UNLIKELY(req->space)) kw_names_map_error(link->worker, req);
    finish(link, req);
}

static void keep_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (kw_request_keep_reply(link->worker, req, chunk, off, len)) {
        /* Memory is gone: the client is closed, and its replies are dropped. */
        kw_pipeline_client.close(pipeline);
        return;
    }
    pipeline->held_bytes += len;
}

static void pass_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (!(req->flags & KW_REQF_SILENT) && kw_outq_add_try(&pipeline->out, link->worker->pool, chunk, off, len)) {
        kw_pipeline_client.close(pipeline);
        return;
    }
    req->reply_bytes += (uint32_t)len;
    kw_pipeline_wake(pipeline);
}

/* Replies that are kept until they are whole, because they are changed. False: the request has to be sent again. */
static bool change_whole(struct kw_link *link, struct kw_request *req) {
    if (req->fence && req->reply_type != '-' && !kw_fence_check_reply(link, req)) return false;
    if (req->flags & KW_REQF_NAMES && req->reply_type != '-' && !kw_names_map_reply(link->worker, req)) {
        kw_pipeline_client.close(req->pipeline);
        return true;
    }
    if (req->flags & KW_REQF_PUBLISH) {
        kw_pipeline_client.published(link, req);
    } else if (req->flags & KW_REQF_RUN && !req->parent && req->reply_type != '-' &&
               !kw_element_cursor_take(link, req)) {
        kw_link_pop(link);
        kw_dispatch_park(req, 0);
        return false;
    }
    if (req->fence && req->pipeline && !kw_fence_unwrap_reply(req)) kw_pipeline_client.close(req->pipeline);
    return true;
}

/* Returns true if a last piece of `len` bytes completes a nil reply to EXEC. No other array has five bytes. */
static bool completes_nil(const struct kw_request *req, size_t len) {
    if (req->flags & KW_REQF_REPLYING) return false;
    return req->reply_type == '_' || (req->reply_type == '*' && req->reply.bytes + len == strlen("*-1\r\n"));
}

static void data_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len,
                       bool done) {
    struct kw_pipeline *pipeline = req->pipeline;
    bool at_head = !req->parent && pipeline->queue_head == req;
    if (KW_UNLIKELY(req->watches_locks) && done && completes_nil(req, len)) {
        if (!kw_locked_retry(link, kw_link_pop(link), "", 0)) finish(link, req);
        return;
    }
    if (KW_UNLIKELY(req->flags & (KW_REQF_PUBLISH | KW_REQF_RUN | KW_REQF_DURABLE | KW_REQF_NAMES))) {
        keep_piece(link, req, chunk, off, len);
        if (done && !pipeline->closing && !change_whole(link, req)) return;
    } else if (at_head && req->reply.bytes == 0 && (done || (req->flags & KW_REQF_REPLYING)) &&
               req->reply_type != '-') {
        pass_piece(link, req, chunk, off, len);
    } else {
        keep_piece(link, req, chunk, off, len);
        if (at_head && !done && req->reply.bytes >= STREAM_FROM && !pipeline->closing) kw_request_emit_ready(pipeline);
    }
    if (!done || link->closing) return;
    if (KW_UNLIKELY(link->head != req)) return; /* it was answered or given up meanwhile */
    if (KW_LIKELY(req->reply_type != '-')) {
        kw_link_pop(link);
        finish(link, req);
        return;
    }
    char text[ERROR_READ_MAX];
    size_t got = kw_outq_peek(&req->reply, text, sizeof(text));
    error_done(link, text, got);
}

/* A reply before the one that counts: +OK of MULTI, +QUEUED. The first error among them is kept, to be judged later. */
static void queued_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len,
                         bool done) {
    bool opens_bundle = req->flags & KW_REQF_INTERNAL && req->handler->opens_bundle;
    if (req->reply_type == '-' && !(req->flags & KW_REQF_QUEUE_ERROR)) {
        if (req->pipeline) keep_piece(link, req, chunk, off, len);
        /* Without memory it is taken for any other refusal. */
        if (opens_bundle) (void)kw_outq_copy_try(&req->reply, link->worker->pool, chunk->data + off, len, OWN_READ_MAX);
    }
    if (!done) return;
    if (req->reply_type == '-') req->flags |= KW_REQF_QUEUE_ERROR;
    req->reply_type = 0;
    req->skip--;
    if (req->skip == 0 && opens_bundle) kw_reply_scan_unwrap(&link->scan);
}

/* Takes bytes that answer no request: a push, or an error that the link's owner knows. False: nobody expects them. */
static bool unasked_piece(struct kw_link *link, struct kw_chunk *chunk, size_t off, size_t len, bool done) {
    if (kw_outq_add_try(&link->push, link->worker->pool, chunk, off, len)) return false;
    if (!done) return true;
    bool is_push = link->scan.first == '>';
    const struct kw_link_owner *owner = link->owner;
    if (is_push && owner && owner->pushed) {
        owner->pushed(link, &link->push);
    } else if (!is_push && link->scan.first != '-' && owner && owner->replied) {
        owner->replied(link, &link->push);
    } else if (!is_push && owner && owner->refused) {
        char text[ERROR_READ_MAX];
        owner->refused(link, text, kw_outq_peek(&link->push, text, sizeof(text)));
    } else if (!is_push) {
        return false;
    }
    kw_outq_clear(&link->push, link->worker->pool);
    return true;
}

/* Takes a reply whose client has left. */
static void unowned_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len,
                          bool done) {
    bool abandoned = req->flags & KW_REQF_ABANDONED;
    if (abandoned && kw_outq_add_try(&req->reply, link->worker->pool, chunk, off, len)) {
        kw_link_close(link, "out of memory");
        return;
    }
    if (!done) return;
    kw_link_pop(link);
    if (abandoned) kw_abandoned_answered(link, req);
    kw_request_free(link->worker, req);
    /* The link is not used again: one more CLIENT UNBLOCK may be on its way, and would hit its next user. */
    if (abandoned) kw_link_close(link, "no longer needed");
}

static void reply_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off, size_t len,
                        bool done) {
    bool first = !req->reply_type;
    if (first) req->reply_type = link->scan.first;
    if (req->pipeline && kw_blocking_is(req) && !(req->flags & KW_REQF_DURABLE)) {
        kw_pipeline_client.blocked_piece(req, chunk, off, len, first);
    }
    if (KW_UNLIKELY(req->skip > 0)) {
        queued_piece(link, req, chunk, off, len, done);
    } else if (req->flags & KW_REQF_INTERNAL) {
        kw_internal_receive(link, chunk->data + off, len, done);
    } else if (!req->pipeline) {
        unowned_piece(link, req, chunk, off, len, done);
    } else {
        data_piece(link, req, chunk, off, len, done);
    }
}

bool kw_reply_received(struct kw_link *link, struct kw_chunk *chunk, size_t len) {
    size_t pos = 0;
    while (pos < len && !link->closing) {
        size_t used;
        enum kw_reply_result result = kw_reply_scan(&link->scan, chunk->data + pos, len - pos, &used);
        if (result == KW_REPLY_ERROR) return false;
        bool done = result == KW_REPLY_DONE;
        struct kw_request *req = link->head;
        if (KW_UNLIKELY(!req || link->scan.first == '>' || link->push.bytes > 0)) {
            if (!unasked_piece(link, chunk, pos, used, done)) return false;
        } else {
            reply_piece(link, req, chunk, pos, used, done);
        }
        pos += used;
    }
    /* The node has answered everything before this command, and has not rejected it, so it is blocked. */
    if (link->head && KW_UNLIKELY(link->head->place != NULL)) kw_blocked_order_leave(link->head);
    return true;
}

/*
 * Answers a request whose link was lost, or has it sent again. A blocking command had most likely taken nothing yet.
 * So it goes on waiting at the new primary, and its client does not notice the failover.
 */
static void settle_request(struct kw_link *link, struct kw_request *req, uint64_t sent, const char *why) {
    struct kw_worker *worker = link->worker;
    bool ran = link->connected && req->link_end <= sent;
    if (!req->pipeline) {
        if (req->flags & KW_REQF_ABANDONED) kw_abandoned_lost(link, req, why);
        if (req->flags & KW_REQF_INTERNAL && req->handler->lost) req->handler->lost(link, req, ran);
        kw_request_free(worker, req);
        return;
    }
    if (req->flags & KW_REQF_REPLYING) {
        /* Half of the reply has left, so the client cannot get an error: it is closed. */
        kw_dispatch_forget(req);
        kw_request_move(req, KW_REQ_DONE);
        kw_pipeline_client.close(req->pipeline);
        return;
    }
    kw_request_clear_reply(worker, req);
    req->reply_type = 0;
    bool streamed = req->flags & KW_REQF_STREAMED;
    if (streamed && !ran) {
        kw_upload_lost(link, req, why);
    } else if (ran && (streamed || (!(req->flags & KW_REQF_READONLY) && !kw_blocking_is(req)))) {
        kw_upload_forget(req);
        kw_request_reply_error(worker, req,
                               "INDOUBT The connection to node %s was lost (%s) after the command was sent. The "
                               "command may or may not have run.",
                               link->node->addr, why);
        kw_request_end(worker, req);
    } else if (kw_watch_is_exec(req)) {
        kw_watch_exec_failed(worker, req);
    } else {
        req->ask = false;
        if (ran) req->flags |= KW_REQF_DOUBT;
        if (!(req->flags & KW_REQF_ANY_SLOT)) req->target = NULL;
        if (req->attempts < UINT8_MAX) req->attempts++;
        kw_dispatch_park(req, 0);
    }
}

void kw_reply_link_lost(struct kw_link *link, const char *why) {
    uint64_t sent = kw_link_sent_offset(link);
    struct kw_request *probing = link->streaming;
    if (probing && kw_link_awaits(link, probing)) probing = NULL;
    struct kw_request *req = link->head;
    if (req && req->flags & KW_REQF_UNBOUNDED && link->connected) {
        kw_blocking_left_node(req, kw_worker_now_us(link->worker), kw_request_timeout_us(link->worker));
    }
    link->head = link->tail = NULL;
    link->streaming = NULL;
    kw_durable_lost(link, why);
    if (probing) kw_upload_lost(link, probing, why);
    while (req) {
        struct kw_request *next = req->link_next;
        req->link_next = NULL;
        link->worker->links.awaited--;
        settle_request(link, req, sent, why);
        req = next;
    }
}

/*
 * Answers a request that has timed out. A ghost (an empty request) takes its place on the link, and drops the late
 * reply or puts back the elements that come with it. True: the link has to stay for that.
 */
static bool expire_inflight(struct kw_link *link, struct kw_request *req) {
    struct kw_worker *worker = link->worker;
    struct kw_request *ghost = kw_request_new(worker);
    kw_request_move(ghost, KW_REQ_INFLIGHT);
    ghost->link = link;
    ghost->link_next = req->link_next;
    ghost->link_end = req->link_end;
    ghost->sent_us = req->sent_us;
    ghost->flags = req->flags & KW_REQF_SCRIPT; /* the script goes on running: see check_held in upstream.c */
    ghost->reply_type = req->reply_type;
    ghost->skip = req->skip;
    for (struct kw_request **at = &link->head; *at; at = &(*at)->link_next) {
        if (*at != req) continue;
        *at = ghost;
        break;
    }
    if (link->tail == req) link->tail = ghost;
    if (link->streaming == req) link->streaming = NULL;
    bool stays = kw_blocking_is(req) && kw_abandoned_replace(link, ghost, req);
    /* Bytes that wait here are sent when the node wakes up, unless the link closes. */
    bool may_run = req->link_end <= kw_link_sent_offset(link) || stays || !(req->flags & KW_REQF_EXCLUSIVE);
    if (req->flags & KW_REQF_READONLY) {
        kw_request_reply_error(worker, req, "TIMEOUT Node %s did not respond within 'request-timeout'",
                               link->node->addr);
    } else if (!may_run) {
        kw_request_reply_error(
            worker, req,
            "TIMEOUT Node %s did not accept the command within 'request-timeout'. The command did not run.",
            link->node->addr);
    } else {
        kw_request_reply_error(
            worker, req,
            "INDOUBT Node %s did not respond within 'request-timeout'. The command may or may not have run.",
            link->node->addr);
    }
    req->pipeline->gave_up_ms = kw_worker_mark_ms(worker);
    kw_request_end(worker, req);
    return stays;
}

/*
 * Whether the node is late with this reply. After a pause of the link its time begins anew: the replies lay unread
 * because the client was slow.
 */
static bool is_late(const struct kw_link *link, const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    if (req->flags & KW_REQF_REPLYING) return false;
    if (link->resumed_us && now_us - link->resumed_us < timeout_us) return false;
    /* Only the link's handshake can be before a blocking command. Once that is answered, the node has the command. */
    if (req->flags & KW_REQF_UNBOUNDED && link->head == req) return kw_blocking_is_owed(req, now_us, timeout_us);
    /* A streamed request takes as long as its client sends; its time begins with its last byte. */
    if (req->flags & KW_REQF_STREAMED) return req->link_end != UINT64_MAX && now_us - req->sent_us >= timeout_us;
    /* It was refused before, and may just have been sent again: the client is to get the refusal, not a timeout. */
    if ((req->attempts > 0 || req->rejected) && now_us - req->start_us < timeout_us + ANSWER_US) return false;
    /* Parts of a broadcast may have less time than others (INFO): their start_us is earlier. */
    if (req->flags & KW_REQF_ANY_SLOT) return now_us - req->start_us >= timeout_us;
    /* Refusals that come again and again (TRYAGAIN) do not renew a request's time. */
    if (req->attempts > REFUSED_OFTEN) return now_us - req->start_us >= timeout_us;
    /* A node that works through a pipeline has request-timeout for each answer. */
    return now_us - (req->start_us > link->last_read_us ? req->start_us : link->last_read_us) >= timeout_us;
}

/*
 * Requests behind one that is in time came later, and are in time too. But when the node fell silent in the middle of
 * a reply, those behind it may be late.
 */
static bool next_are_in_time(const struct kw_link *link, const struct kw_request *req, uint64_t now_us,
                             uint64_t timeout_us) {
    if (link->repeated > 0) return false;
    return !(req->flags & KW_REQF_REPLYING) || now_us - link->last_read_us < timeout_us;
}

/*
 * A private link is of no use without its request, and is closed. That comes after the ghost has taken the request's
 * place, so that the request is not answered twice.
 */
static void expire_exclusive(struct kw_link *link, struct kw_request *req) {
    kw_upload_forget(req);
    bool stays = expire_inflight(link, req);
    if (!stays && !link->closing) kw_link_close_later(link);
}

static void expire(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    /* An abandoned request: whenever the node wakes up, an element that it took has to come back by this link. */
    if (link->tail->flags & KW_REQF_ABANDONED) return;
    bool all_ghosts = true;
    struct kw_request *next;
    for (struct kw_request *req = link->head; req; req = next) {
        next = req->link_next;
        if (!req->pipeline) continue;
        bool late = is_late(link, req, now_us, timeout_us);
        if (!late) {
            all_ghosts = false;
            if (next_are_in_time(link, req, now_us, timeout_us)) break;
            continue;
        }
        if (req->flags & KW_REQF_EXCLUSIVE) {
            expire_exclusive(link, req);
            return;
        }
        expire_inflight(link, req);
        if (link->closing) return;
    }
    /* Nobody waits for this link any more, and it has been silent for long: a new one may do better. */
    if (all_ghosts && link->head && kw_link_silent_us(link, now_us) >= 2 * timeout_us) {
        kw_link_close(link, "no reply within twice 'request-timeout'");
        kw_server_topology_doubt(link->worker->server);
    }
}

void kw_reply_tick(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    if (link->head && link->head->flags & KW_REQF_ABANDONED) kw_unblock(link, false);
    if (link->head && !link->paused) expire(link, now_us, timeout_us);
    /* WAIT ends within request-timeout. The node itself is silent, and clients wait for what it has answered before. */
    if (KW_UNLIKELY(link->confirm.answered != NULL) && link->head && !link->closing &&
        kw_link_silent_us(link, now_us) >= timeout_us + WAIT_GRACE_US) {
        kw_link_close(link, "no reply within 'request-timeout'");
        kw_server_topology_doubt(link->worker->server);
    }
}
