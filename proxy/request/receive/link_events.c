/*
 * Each reply belongs to the first request in flight on its link, and is copied or referenced once into the client's
 * output. Only errors are parsed, because redirects must not reach the client.
 */
#include <string.h>

#include "base/resp/resp.h"
#include "cluster/topology/topology.h"
#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/request/blocking/blocking_order.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/durable/confirmation.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/receive/cursor.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/expiry.h"
#include "proxy/request/retry/link_loss.h"
#include "proxy/request/retry/lock_retry.h"
#include "proxy/request/retry/rejection.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/upstream/internal_reply.h"
#include "proxy/upstream/link_internal.h"

enum { STREAM_FROM = 64 * 1024, ERROR_READ_MAX = 512, INTERNAL_READ_MAX = 1024 };

/* Clears a node's busy state once it has run a request. */
static KW_NOINLINE void clear_busy(struct kw_link *link, const struct kw_request *req) {
    if (req->reply_type == '-' || (req->plan.cmd && req->plan.cmd->flags & KW_CMD_ALLOW_BUSY)) return;
    link->node->busy.since_us = 0;
    kw_order_queue_retry_all(link->worker);
}

static void tell_owner(struct kw_link *link, struct kw_request *req) {
    if (link->owner && link->owner->answered) link->owner->answered(link, req);
}

static KW_NOINLINE void release_link(struct kw_link *link, struct kw_request *req, bool is_held) {
    tell_owner(link, req);
    if (is_held || !(req->plan.flags & KW_REQF_EXCLUSIVE)) return;
    kw_private_link_finished(link, req);
    kw_private_link_upload_cancel(req);
}

static KW_INLINE void finish(struct kw_link *link, struct kw_request *req) {
    if (KW_LIKELY(!(req->plan.flags & KW_REQF_UNBOUNDED))) {
        kw_histogram_observe(&link->node->times, kw_worker_now_us(link->worker) - req->attempt.sent_us);
    }
    if (KW_UNLIKELY(link->node->busy.since_us)) clear_busy(link, req);
    bool is_held = req->attempt.is_sealed && req->pipeline && kw_request_confirmation_is_needed(link, req);
    if (KW_UNLIKELY(req->plan.flags & (KW_REQF_EXCLUSIVE | KW_REQF_TRACKING))) release_link(link, req, is_held);
    kw_order_retry_note_reply(req);
    if (is_held) {
        kw_request_confirmation_await(link, req);
    } else {
        if (req->attempt.mark && req->reply_type != '-') kw_marks_note_acknowledged(&link->marks, req);
        kw_order_queue_remove(req);
        kw_reply_queue_complete_inline(link->worker, req);
    }
}

/* The copy of finish() for the rare cases. */
static KW_NOINLINE void finish_failed(struct kw_link *link, struct kw_request *req) {
    finish(link, req);
}

/* Reports a queued command's error, which starts `text`, as EXECABORT. The client has already seen QUEUED for it. */
static void reply_aborted(struct kw_worker *worker, struct kw_request *req, const char *text, size_t len) {
    size_t end = kw_resp_line_len(text, len);
    size_t start = end > 5 && kw_starts_with(text, end, "-ERR ") ? 5 : kw_starts_with(text, end, "-");
    kw_request_reply_error(worker, req, "EXECABORT Transaction discarded because of: %.*s", (int)(end - start),
                           text + start);
}

/* Closes the client without a reply if its command was unblocked for a drain or disconnect. Nothing was popped. */
static void close_if_unblocked(struct kw_request *req, const char *text, size_t len) {
    if (!kw_starts_with(text, len, "-UNBLOCKED client unblocked")) return;
    struct kw_request *root = req->parent ? req->parent : req;
    root->delivery.is_silent = root->delivery.closes_client = true;
}

/* Handles a complete error reply: follows a redirect, or passes the error to the client. */
static KW_NOINLINE void handle_error(struct kw_link *link) {
    struct kw_request *req = kw_link_pop(link);
    char text[ERROR_READ_MAX];
    size_t len = kw_outq_peek(&req->reply, text, sizeof(text));
    const struct kw_pipeline *pipeline = req->pipeline;
    if (link->worker->draining || (pipeline && (pipeline->input_closed || pipeline->leaving)))
        close_if_unblocked(req, text, len);
    req->attempt.ok_is_rejection = false; /* WATCH itself has failed */
    bool retrying = kw_request_rejection_handle(link, req, text, len);
    if (!retrying || !kw_node_busy_matches(text, len)) kw_node_errors_record(link->node, text, len);
    if (retrying) {
        /* Drop the two buffered errors of the transaction before it is retried. */
        if (req->attempt.has_queue_error) kw_request_clear_reply(link->worker, req);
        return;
    }
    if (req->plan.flags & KW_REQF_SCRIPT) req->delivery.is_own_error = true;
    if (req->attempt.has_queue_error) reply_aborted(link->worker, req, text, len);
    if (KW_UNLIKELY(req->plan.ns)) kw_reply_names_map_error(link->worker, req);
    finish_failed(link, req);
}

static KW_INLINE void buffer_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                   size_t len) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (kw_request_buffer_reply(link->worker, req, chunk, off, len)) {
        /* Out of memory: close the client and drop its replies. */
        kw_pipeline_client.close(pipeline);
        return;
    }
    pipeline->held_bytes += len;
}

static KW_INLINE void forward_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                    size_t len) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (!req->delivery.is_silent && kw_outq_add_try(&pipeline->out, link->worker->pool, chunk, off, len)) {
        kw_pipeline_client.close(pipeline);
        return;
    }
    req->delivery.sent_bytes += (uint32_t)len;
    kw_pipeline_wake(pipeline);
}

static bool needs_every_shard(const struct kw_request *req) {
    if (!(req->plan.flags & KW_REQF_RUN) || !(req->plan.flags & KW_REQF_SHARD)) return false;
    return req->parent && !req->parent->group->tolerant;
}

/* Returns true if a broadcast has missed a primary whose address another node has taken over. */
static bool missed_a_shard(struct kw_link *link, const struct kw_request *req) {
    const struct kw_topology *topology = link->worker->topology;
    if (!needs_every_shard(req) || !topology || req->reply_type == '-') return false;
    if (topology->omits_shard) return true;
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->slot_count > 0 && strcmp(node->addr, link->node->addr) == 0 &&
            !kw_link_request_reaches(link, node->id))
            return true;
    }
    return false;
}

/* Rewrites a reply that is no error. Returns false if the request has left the link, to be sent again. */
static bool rewrite_result(struct kw_link *link, struct kw_request *req) {
    if (req->fence.kind && !kw_features.check_token(link, req)) return false;
    if (req->plan.flags & KW_REQF_NAMES && !kw_reply_names_map(link->worker, req)) {
        kw_pipeline_client.close(req->pipeline);
        return true;
    }
    bool has_cursor = req->plan.flags & KW_REQF_RUN && !req->parent;
    if (!has_cursor || kw_request_cursor_tag(link, req)) return true;
    kw_order_retry_resend(kw_link_pop(link), KW_RETRY_AT_ONCE);
    return false;
}

/* Rewrites a reply that was buffered completely. Returns false if the request has left the link. */
static KW_NOINLINE bool rewrite_reply(struct kw_link *link, struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    if (missed_a_shard(link, req)) {
        kw_request_reply_error(link->worker, kw_link_pop(link), "%s " KW_MISSED_SHARD,
                               req->plan.cmd->flags & KW_CMD_WRITE ? "INDOUBT" : "CLUSTERDOWN");
        finish_failed(link, req);
        return false;
    }
    if (req->reply_type != '-' && !rewrite_result(link, req)) return false;
    if (pipeline->closing) return true;
    if (req->plan.flags & KW_REQF_PUBLISH) kw_features.published(link, req);
    if (req->fence.kind && !pipeline->closing && !kw_features.unwrap_fenced(req)) kw_pipeline_client.close(pipeline);
    return true;
}

/* Returns true if a last piece of `len` bytes completes a nil reply to EXEC. No other array has five bytes. */
static bool completes_nil(const struct kw_request *req, size_t len) {
    if (req->delivery.has_started) return false;
    return req->reply_type == '_' || (req->reply_type == '*' && req->reply.bytes + len == strlen("*-1\r\n"));
}

/* Returns true if the reply that a last piece of `len` bytes completes is no error, but counts as a lock rejection. */
static KW_INLINE bool hides_rejection(const struct kw_request *req, size_t len) {
    if (KW_LIKELY(!req->attempt.nil_is_rejection && !req->attempt.ok_is_rejection)) return false;
    return req->attempt.ok_is_rejection ? req->reply_type == '+' : completes_nil(req, len);
}

/* Returns true if a piece of the reply that is next for its client can go straight to the client's output. */
static KW_INLINE bool can_forward(const struct kw_request *req, bool is_last) {
    if (req->reply.bytes > 0 || req->reply_type == '-') return false;
    /* The start of a reply is kept back, so that the request can still be resent if its link is lost. */
    if (!is_last) return req->delivery.has_started;
    return !req->attempt.is_sealed; /* without its end, the client cannot act on a reply */
}

static KW_INLINE void data_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                 size_t len, bool done) {
    struct kw_pipeline *pipeline = req->pipeline;
    bool at_head = !req->parent && pipeline->queue_head == req;
    if (KW_UNLIKELY(hides_rejection(req, len)) && done) {
        if (!kw_lock_retry_schedule(link, kw_link_pop(link), "", 0)) finish_failed(link, req);
        return;
    }
    if (KW_UNLIKELY(kw_request_needs_entire_reply(req))) {
        buffer_piece(link, req, chunk, off, len);
        if (done && !pipeline->closing && !rewrite_reply(link, req)) return;
    } else if (at_head && can_forward(req, done)) {
        forward_piece(link, req, chunk, off, len);
    } else {
        buffer_piece(link, req, chunk, off, len);
        bool is_large = !done && req->reply.bytes >= STREAM_FROM;
        if (at_head && is_large && !pipeline->closing) kw_reply_queue_emit_ready(pipeline);
    }
    if (KW_UNLIKELY(!done || kw_link_is_closing(link))) return;
    if (KW_UNLIKELY(link->head != req)) return; /* it has already completed or timed out */
    if (KW_LIKELY(req->reply_type != '-')) {
        kw_link_pop(link);
        finish(link, req);
        return;
    }
    handle_error(link);
}

/* Consumes the replies to MULTI and the queued commands. Keeps the first error for later. */
static KW_NOINLINE void queued_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                     size_t len, bool done) {
    bool opens_bundle = req->plan.flags & KW_REQF_INTERNAL && req->internal.handler->opens_bundle;
    if (req->reply_type == '-' && !req->attempt.has_queue_error) {
        if (req->pipeline) buffer_piece(link, req, chunk, off, len);
        /* If the copy fails, the error is treated as a generic rejection. */
        if (opens_bundle)
            (void)kw_outq_copy_try(&req->reply, link->worker->pool, chunk->data + off, len, INTERNAL_READ_MAX);
    }
    if (!done) return;
    if (req->reply_type == '-') req->attempt.has_queue_error = true;
    req->reply_type = 0;
    req->attempt.skip--;
    if (req->attempt.skip == 0 && opens_bundle) kw_reply_scanner_unwrap(&link->scan);
}

/* Passes a push or unsolicited reply to the link's owner. Returns false if it is unexpected. */
static KW_NOINLINE bool unsolicited_piece(struct kw_link *link, struct kw_chunk *chunk, size_t off, size_t len,
                                          bool done) {
    if (kw_outq_add_try(&link->push, link->worker->pool, chunk, off, len)) return false;
    if (!done) return true;
    bool is_push = link->scan.first == '>';
    const struct kw_link_owner *owner = link->owner;
    if (is_push && owner && owner->pushed) {
        owner->pushed(link, &link->push);
    } else if (!is_push && link->scan.first != '-' && owner && owner->replied) {
        owner->replied(link, &link->push);
    } else if (!is_push && owner && owner->on_error) {
        char text[ERROR_READ_MAX];
        owner->on_error(link, text, kw_outq_peek(&link->push, text, sizeof(text)));
    } else if (!is_push) {
        return false;
    }
    kw_outq_clear(&link->push, link->worker->pool);
    return true;
}

/* Consumes a reply whose client has disconnected. */
static KW_NOINLINE void orphaned_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                       size_t len, bool done) {
    bool abandoned = req->blocking.is_abandoned;
    if (abandoned && kw_outq_add_try(&req->reply, link->worker->pool, chunk, off, len)) {
        kw_link_close(link, "out of memory");
        return;
    }
    if (!done) return;
    kw_link_pop(link);
    tell_owner(link, req);
    if (abandoned) kw_unblock_on_reply(link, req);
    kw_request_free(link->worker, req);
    /* Do not reuse the link: another CLIENT UNBLOCK may be in flight and would hit its next user. */
    if (abandoned) kw_link_close(link, "no longer needed");
}

static KW_INLINE void reply_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                  size_t len, bool done) {
    bool first = !req->reply_type;
    if (first) req->reply_type = link->scan.first;
    if (KW_UNLIKELY(kw_request_is_blocking(req)) && req->pipeline && !req->attempt.is_sealed) {
        kw_pipeline_client.blocked_piece(req, chunk, off, len, first);
    }
    if (KW_UNLIKELY(req->attempt.skip > 0)) {
        queued_piece(link, req, chunk, off, len, done);
    } else if (KW_UNLIKELY(req->plan.flags & KW_REQF_INTERNAL)) {
        kw_internal_reply_receive(link, chunk->data + off, len, done);
    } else if (KW_UNLIKELY(!req->pipeline)) {
        orphaned_piece(link, req, chunk, off, len, done);
    } else {
        data_piece(link, req, chunk, off, len, done);
    }
}

static bool on_received(struct kw_link *link, struct kw_chunk *chunk, size_t len) {
    size_t pos = 0;
    while (pos < len && !kw_link_is_closing(link)) {
        size_t used;
        enum kw_reply_result result = kw_reply_scanner_feed(&link->scan, chunk->data + pos, len - pos, &used);
        if (result == KW_REPLY_ERROR) return false;
        bool done = result == KW_REPLY_DONE;
        struct kw_request *req = link->head;
        if (KW_UNLIKELY(!req || link->scan.first == '>' || link->push.bytes > 0)) {
            if (!unsolicited_piece(link, chunk, pos, used, done)) return false;
        } else {
            reply_piece(link, req, chunk, pos, used, done);
        }
        pos += used;
    }
    /* The node has replied to everything before this command and has not rejected it, so it is blocked. */
    if (link->head && KW_UNLIKELY(link->head->blocking.place != NULL)) kw_blocking_order_leave(link->head);
    return true;
}

const struct kw_link_user kw_link_user = {
    .received = on_received,
    .lost = kw_link_loss_settle,
    .confirmed = kw_request_confirmation_finish,
    .tick = kw_request_expiry_check_link,
};
