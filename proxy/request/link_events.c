/*
 * Each reply belongs to the first request in flight on its link, and is copied or referenced once into the client's
 * output. Only errors are parsed, because redirects must not reach the client.
 *
 * When a link is lost, reads, blocking commands and requests that were not fully written are retried. Any other request
 * fails with -INDOUBT, because it may have run.
 */
#include <stdio.h>
#include <string.h>

#include "base/resp/request_parser.h"
#include "base/resp/resp.h"
#include "cluster/topology/topology.h"
#include "proxy/core/features.h"
#include "proxy/core/outage.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active_list.h"
#include "proxy/request/blocking.h"
#include "proxy/request/blocking_order.h"
#include "proxy/request/durable.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/lock_retry.h"
#include "proxy/request/order.h"
#include "proxy/request/private_link.h"
#include "proxy/request/redirect.h"
#include "proxy/request/reply_names.h"
#include "proxy/request/reply_queue.h"
#include "proxy/request/route.h"
#include "proxy/request/rtt.h"
#include "proxy/request/unblock.h"
#include "proxy/request/wait_queue.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_renewal.h"
#include "proxy/upstream/link_internal.h"

enum {
    STREAM_FROM = 64 * 1024,
    ERROR_READ_MAX = 512,
    INTERNAL_READ_MAX = 1024,
    MANY_ATTEMPTS = 16,
    RETRY_GRACE_US = 100 * 1000,
    WAIT_GRACE_US = 500 * 1000
};

/* ---- Cursors */

/*
 * Cursors of HSCAN, SSCAN and ZSCAN. A cursor is a position in a hash table whose order differs between processes, so
 * reusing it on a new primary or another replica would miss elements.
 *
 * The proxy therefore tags the cursor's high bits with the node's process. Nodes use only the low bits, so a tagged
 * cursor is forwarded unchanged and also works in scripts and transactions. Those return untagged cursors, which are
 * accepted too. Worker thread only.
 */

/* 53 bits in total, because JavaScript clients store cursors as doubles. */
enum { NODE_BITS = 40, TAG_BITS = 13 };

/* Never returns 0, which means untagged. */
static uint64_t tag_of(const struct kw_link *link) {
    return 1 + link->run % ((1U << TAG_BITS) - 1);
}

static void replace_head(struct kw_worker *worker, struct kw_request *req, size_t old_len, uint64_t cursor) {
    char text[24], head[64];
    struct kw_outq elements = {0};
    int digits = snprintf(text, sizeof(text), "%llu", (unsigned long long)cursor);
    int len = snprintf(head, sizeof(head), "*2\r\n$%d\r\n%s\r\n", digits, text);
    req->pipeline->held_bytes += (size_t)len - old_len;
    kw_outq_consume(&req->reply, worker->pool, old_len);
    kw_outq_splice(&elements, &req->reply);
    kw_outq_copy_try(&req->reply, worker->pool, head, (size_t)len, sizeof(head));
    kw_outq_splice(&req->reply, &elements);
}

/*
 * Tags the cursor in the complete reply in req->reply. Returns false if the client's cursor came from another process.
 * The reply is then dropped, and the caller must resend `req`, which restarts the scan.
 */
static bool tag_cursor(struct kw_link *link, struct kw_request *req) {
    struct kw_worker *worker = link->worker;
    char head[64];
    unsigned long long next;
    int used = 0;
    head[kw_outq_peek(&req->reply, head, sizeof(head) - 1)] = '\0';
    if (sscanf(head, "*2\r\n$%*u\r\n%llu\r\n%n", &next, &used) != 1 || used == 0) return true;
    struct kw_arg cursor = kw_request_arg(req, 2);
    uint64_t number = cursor.data ? kw_arg_digits(cursor.data, cursor.data + cursor.len) : 0;
    uint64_t given = number == SIZE_MAX ? 0 : number >> NODE_BITS;
    if (given && given != tag_of(link)) {
        memset((char *)cursor.data, '0', cursor.len); /* the frame is writable, because it has been sent */
        kw_request_clear_reply(worker, req);
        return false;
    }
    if (next && next >> NODE_BITS == 0) replace_head(worker, req, (size_t)used, tag_of(link) << NODE_BITS | next);
    return true;
}

/* ---- Receiving */

/* Clears a node's busy state once it has run a request. */
static KW_NOINLINE void clear_busy(struct kw_link *link, const struct kw_request *req) {
    if (req->reply_type == '-' || (req->cmd && req->cmd->flags & KW_CMD_ALLOW_BUSY)) return;
    link->node->busy.since_us = 0;
    kw_active_list_retry_all(link->worker);
}

static void tell_owner(struct kw_link *link, struct kw_request *req) {
    if (link->owner && link->owner->answered) link->owner->answered(link, req);
}

/* Releases the request's link. Returns false if the request must first wait there for replicas. */
static KW_NOINLINE bool release_link(struct kw_link *link, struct kw_request *req) {
    tell_owner(link, req);
    if (req->flags & KW_REQF_DURABLE && req->pipeline && kw_durable_needs_replicas(link, req)) return false;
    if (req->flags & KW_REQF_EXCLUSIVE) {
        kw_private_link_finished(link, req);
        kw_private_link_upload_cancel(req);
    }
    return true;
}

static KW_INLINE void finish(struct kw_link *link, struct kw_request *req) {
    if (KW_LIKELY(!(req->flags & KW_REQF_UNBOUNDED))) {
        kw_histogram_observe(&link->node->times, kw_worker_now_us(link->worker) - req->sent_us);
    }
    if (KW_UNLIKELY(link->node->busy.since_us)) clear_busy(link, req);
    const uint32_t special = KW_REQF_EXCLUSIVE | KW_REQF_DURABLE | KW_REQF_TRACKING;
    bool replicates = KW_UNLIKELY(req->flags & special) && !release_link(link, req);
    if (KW_UNLIKELY(req->pipeline && req->pipeline->parked > 0)) {
        if (req->rejected && req->pipeline->retry_window < UINT8_MAX) req->pipeline->retry_window++;
        if (req->reply_type != '-' && req->pipeline->has_retries) kw_order_note_ran(req);
    }
    kw_active_list_remove(req);
    if (KW_UNLIKELY(replicates)) {
        kw_durable_await_replicas(link, req);
    } else {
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
    root->flags |= KW_REQF_SILENT | KW_REQF_CLOSE;
}

/* Handles a complete error reply: follows a redirect, or passes the error to the client. */
static KW_NOINLINE void handle_error(struct kw_link *link) {
    struct kw_request *req = kw_link_pop(link);
    char text[ERROR_READ_MAX];
    size_t len = kw_outq_peek(&req->reply, text, sizeof(text));
    const struct kw_pipeline *pipeline = req->pipeline;
    if (link->worker->draining || (pipeline && (pipeline->input_closed || pipeline->leaving)))
        close_if_unblocked(req, text, len);
    req->lock.is_unchecked = false; /* WATCH itself has failed */
    bool retrying = kw_redirect_handle(link, req, text, len);
    if (!retrying || !kw_node_busy_matches(text, len)) kw_node_errors_record(link->node, text, len);
    if (retrying) {
        /* Drop the two buffered errors of the transaction before it is retried. */
        if (req->flags & KW_REQF_QUEUE_ERROR) kw_request_clear_reply(link->worker, req);
        return;
    }
    if (req->flags & KW_REQF_SCRIPT) req->flags |= KW_REQF_SCRIPT_FAILED;
    if (req->flags & KW_REQF_QUEUE_ERROR) reply_aborted(link->worker, req, text, len);
    if (KW_UNLIKELY(req->ns)) kw_reply_names_map_error(link->worker, req);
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
    if (!(req->flags & KW_REQF_SILENT) && kw_outq_add_try(&pipeline->out, link->worker->pool, chunk, off, len)) {
        kw_pipeline_client.close(pipeline);
        return;
    }
    req->reply_bytes += (uint32_t)len;
    kw_pipeline_wake(pipeline);
}

static bool needs_every_shard(const struct kw_request *req) {
    if (!(req->flags & KW_REQF_RUN) || !(req->flags & KW_REQF_SHARD)) return false;
    return req->parent && !req->parent->group->tolerant;
}

/* Returns true if a broadcast has missed a primary whose address another node has taken over. */
static bool missed_a_shard(struct kw_link *link, const struct kw_request *req) {
    const struct kw_topology *topology = link->worker->topology;
    if (!needs_every_shard(req) || !topology || req->reply_type == '-') return false;
    if (topology->omits_shard) return true;
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->slot_count > 0 && strcmp(node->addr, link->node->addr) == 0 && !kw_link_reaches(link, node->id))
            return true;
    }
    return false;
}

/* Rewrites a reply that was buffered completely. Returns false if the request has left the link. */
static KW_NOINLINE bool rewrite_reply(struct kw_link *link, struct kw_request *req) {
    if (missed_a_shard(link, req)) {
        kw_request_reply_error(link->worker, kw_link_pop(link), "%s " KW_MISSED_SHARD,
                               req->cmd->flags & KW_CMD_WRITE ? "INDOUBT" : "CLUSTERDOWN");
        finish_failed(link, req);
        return false;
    }
    if (req->fenced && req->reply_type != '-' && !kw_features.check_token(link, req)) return false;
    if (req->flags & KW_REQF_NAMES && req->reply_type != '-' && !kw_reply_names_map(link->worker, req)) {
        kw_pipeline_client.close(req->pipeline);
        return true;
    }
    if (req->flags & KW_REQF_PUBLISH) {
        kw_features.published(link, req);
    } else if (req->flags & KW_REQF_RUN && !req->parent && req->reply_type != '-' && !tag_cursor(link, req)) {
        kw_link_pop(link);
        kw_active_list_park(req, 0);
        return false;
    }
    if (req->fenced && req->pipeline && !kw_features.unwrap_fenced(req)) kw_pipeline_client.close(req->pipeline);
    return true;
}

/* Returns true if a last piece of `len` bytes completes a nil reply to EXEC. No other array has five bytes. */
static bool completes_nil(const struct kw_request *req, size_t len) {
    if (req->flags & KW_REQF_REPLYING) return false;
    return req->reply_type == '_' || (req->reply_type == '*' && req->reply.bytes + len == strlen("*-1\r\n"));
}

/* Returns true if the reply that a last piece of `len` bytes completes is no error, but counts as a lock rejection. */
static bool hides_rejection(const struct kw_request *req, size_t len) {
    return req->lock.is_unchecked ? req->reply_type == '+' : completes_nil(req, len);
}

static KW_INLINE void data_piece(struct kw_link *link, struct kw_request *req, struct kw_chunk *chunk, size_t off,
                                 size_t len, bool done) {
    struct kw_pipeline *pipeline = req->pipeline;
    bool at_head = !req->parent && pipeline->queue_head == req;
    if (KW_UNLIKELY(req->lock.is_watched || req->lock.is_unchecked) && done && hides_rejection(req, len)) {
        if (!kw_lock_retry_schedule(link, kw_link_pop(link), "", 0)) finish_failed(link, req);
        return;
    }
    if (KW_UNLIKELY(req->flags & (KW_REQF_PUBLISH | KW_REQF_RUN | KW_REQF_DURABLE | KW_REQF_NAMES))) {
        buffer_piece(link, req, chunk, off, len);
        if (done && !pipeline->closing && !rewrite_reply(link, req)) return;
    } else if (at_head && req->reply.bytes == 0 && (done || (req->flags & KW_REQF_REPLYING)) &&
               req->reply_type != '-') {
        forward_piece(link, req, chunk, off, len);
    } else {
        buffer_piece(link, req, chunk, off, len);
        if (at_head && !done && req->reply.bytes >= STREAM_FROM && !pipeline->closing)
            kw_reply_queue_emit_ready(pipeline);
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
    bool opens_bundle = req->flags & KW_REQF_INTERNAL && req->handler->opens_bundle;
    if (req->reply_type == '-' && !(req->flags & KW_REQF_QUEUE_ERROR)) {
        if (req->pipeline) buffer_piece(link, req, chunk, off, len);
        /* If the copy fails, the error is treated as a generic rejection. */
        if (opens_bundle)
            (void)kw_outq_copy_try(&req->reply, link->worker->pool, chunk->data + off, len, INTERNAL_READ_MAX);
    }
    if (!done) return;
    if (req->reply_type == '-') req->flags |= KW_REQF_QUEUE_ERROR;
    req->reply_type = 0;
    req->skip--;
    if (req->skip == 0 && opens_bundle) kw_reply_scanner_unwrap(&link->scan);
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
    bool abandoned = req->flags & KW_REQF_ABANDONED;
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
    if (KW_UNLIKELY(kw_blocking_applies(req)) && req->pipeline && !(req->flags & KW_REQF_DURABLE)) {
        kw_pipeline_client.blocked_piece(req, chunk, off, len, first);
    }
    if (KW_UNLIKELY(req->skip > 0)) {
        queued_piece(link, req, chunk, off, len, done);
    } else if (KW_UNLIKELY(req->flags & KW_REQF_INTERNAL)) {
        kw_internal_request_receive(link, chunk->data + off, len, done);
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
    if (link->head && KW_UNLIKELY(link->head->place != NULL)) kw_blocking_order_leave(link->head);
    return true;
}

/* ---- Lost links and timeouts */

/*
 * Retries or fails a request whose link was lost. A blocking command has most likely popped nothing, so it resumes on
 * the new primary and its client does not notice the failover.
 */
static void settle_request(struct kw_link *link, struct kw_request *req, uint64_t sent, const char *why) {
    struct kw_worker *worker = link->worker;
    bool ran = kw_link_has_connected(link) && req->link_end <= sent;
    if (!req->pipeline) {
        if (req->flags & KW_REQF_ABANDONED) kw_unblock_on_lost(link, req, why);
        if (req->flags & KW_REQF_INTERNAL && req->handler->lost) req->handler->lost(link, req, ran);
        kw_request_free(worker, req);
        return;
    }
    if (req->flags & KW_REQF_REPLYING) {
        /* Part of the reply was already sent, so the only way to report an error is to close the client. */
        kw_active_list_remove(req);
        kw_request_set_state(req, KW_REQ_DONE);
        kw_pipeline_client.close(req->pipeline);
        return;
    }
    kw_request_clear_reply(worker, req);
    req->reply_type = 0;
    bool streamed = req->flags & KW_REQF_STREAMED;
    if (streamed && !ran) {
        kw_private_link_upload_lost(link, req, why);
    } else if (ran && (streamed || (!(req->flags & KW_REQF_READONLY) && !kw_blocking_applies(req)))) {
        kw_private_link_upload_cancel(req);
        kw_request_reply_error(worker, req,
                               "INDOUBT The connection to node %s was lost (%s) after the command was sent. The "
                               "command may or may not have run.",
                               link->node->addr, why);
        kw_reply_queue_complete_active(worker, req);
    } else if (kw_watch_is_exec(req)) {
        if (!kw_watch_renewal_retry(link, req, false)) kw_reply_queue_complete_active(worker, req);
    } else {
        if (ran) req->flags |= KW_REQF_IN_DOUBT;
        if (!(req->flags & KW_REQF_ANY_SLOT)) {
            req->target = NULL;
            req->asking = false;
        }
        if (req->attempts < UINT8_MAX) req->attempts++;
        kw_active_list_park(req, 0);
    }
}

static void on_link_lost(struct kw_link *link, const char *why) {
    KW_ASSERT(kw_link_is_closing(link));
    uint64_t sent = kw_link_sent_offset(link);
    struct kw_request *probing = link->streaming;
    if (probing && kw_link_awaits(link, probing)) probing = NULL;
    struct kw_request *req = link->head;
    struct kw_request *blocked = kw_wait_queue_awaits_turn(link) ? link->tail : req;
    if (blocked && blocked->flags & KW_REQF_UNBOUNDED && kw_link_has_connected(link)) {
        kw_blocking_prepare_retry(blocked, kw_worker_now_us(link->worker), kw_request_timeout_us(link->worker));
    }
    link->head = link->tail = NULL;
    link->streaming = NULL;
    kw_durable_lost(link, why);
    if (probing) kw_private_link_upload_lost(link, probing, why);
    while (req) {
        struct kw_request *next = req->link_next;
        req->link_next = NULL;
        KW_ASSERT(link->worker->links.awaited > 0);
        link->worker->links.awaited--;
        settle_request(link, req, sent, why);
        req = next;
    }
}

/* Takes a request off its link. Returns the empty placeholder that gets its late reply. */
static struct kw_request *leave_placeholder(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT && req->link == link);
    struct kw_request *placeholder = kw_request_new(link->worker);
    kw_request_set_state(placeholder, KW_REQ_INFLIGHT);
    placeholder->link = link;
    placeholder->link_next = req->link_next;
    placeholder->link_end = req->link_end;
    placeholder->sent_us = req->sent_us;
    placeholder->flags = req->flags & KW_REQF_SCRIPT; /* the script keeps running; see link_pool.c */
    placeholder->reply_type = req->reply_type;
    placeholder->skip = req->skip;
    struct kw_request **at = &link->head;
    while (*at != req) at = &(*at)->link_next;
    *at = placeholder;
    if (link->tail == req) link->tail = placeholder;
    if (link->streaming == req) link->streaming = NULL;
    req->link_next = NULL;
    return placeholder;
}

/* Fails a timed-out request. Returns true if the link must stay open, to requeue the elements of the late reply. */
static bool expire_inflight(struct kw_link *link, struct kw_request *req) {
    struct kw_worker *worker = link->worker;
    struct kw_request *placeholder = leave_placeholder(link, req);
    bool has_started = kw_link_sent_offset(link) > 0; /* otherwise, it is still queued or logging in */
    bool keep_link = has_started && kw_blocking_applies(req) && kw_unblock_replace_abandoned(link, placeholder, req);
    /* Queued bytes are still sent when the node recovers, unless the link closes. */
    bool may_run = req->link_end <= kw_link_sent_offset(link) || keep_link || !(req->flags & KW_REQF_EXCLUSIVE);
    if ((req->flags & KW_REQF_READONLY || !may_run) && kw_route_reply_outage(worker, req)) {
        /* The node is not merely slow. */
    } else if (req->flags & KW_REQF_READONLY) {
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
    req->pipeline->last_timeout_ms = kw_worker_mark_ms(worker);
    kw_outage_note_timeout(worker->server);
    kw_reply_queue_complete_active(worker, req);
    return keep_link;
}

/*
 * Returns true if a command is blocked on a node that is frozen or cut off, and has not been replaced. The first
 * request-timeout leaves time for a slow command or a failover. The second is what the client would wait after a crash.
 */
static bool is_stranded(const struct kw_link *link, const struct kw_request *req, uint64_t now_us,
                        uint64_t timeout_us) {
    if (!kw_blocking_applies(req) || !link->node) return false;
    return kw_rtt_probe_silence_us(link->node, now_us) >= 2 * timeout_us && now_us - req->start_us >= timeout_us;
}

/* Returns true if the reply is overdue. The timeout restarts after backpressure, which is not the node's fault. */
static bool is_overdue(const struct kw_link *link, const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    if (req->flags & KW_REQF_REPLYING) return false;
    if (req->parent && req->parent->group->is_answered) return now_us - req->start_us >= timeout_us;
    if (link->resumed_us && now_us - link->resumed_us < timeout_us) return false;
    /* Only the handshake can precede a blocking command, so at the head it has reached the node. */
    if (req->flags & KW_REQF_UNBOUNDED && (link->head == req || kw_wait_queue_awaits_turn(link)))
        return kw_blocking_is_overdue(req, now_us, timeout_us) || is_stranded(link, req, now_us, timeout_us);
    /* The timeout of a streamed request starts at its last byte. */
    if (req->flags & KW_REQF_STREAMED) return req->link_end != UINT64_MAX && now_us - req->sent_us >= timeout_us;
    /* Give a recent retry a grace period, so that the client gets the rejection instead of a timeout. */
    if ((req->attempts > 0 || req->rejected) && now_us - req->start_us < timeout_us + RETRY_GRACE_US) return false;
    /* A broadcast part with a shorter timeout (INFO) has an earlier start_us. */
    if (req->flags & KW_REQF_ANY_SLOT) return now_us - req->start_us >= timeout_us;
    /* Repeated rejections (TRYAGAIN) do not extend the timeout. */
    if (req->attempts > MANY_ATTEMPTS) return now_us - req->start_us >= timeout_us;
    /* In a pipeline, the node has request-timeout for each reply. */
    return now_us - (req->start_us > link->last_read_us ? req->start_us : link->last_read_us) >= timeout_us;
}

/*
 * Returns true if the scan for timeouts can stop, since later requests are newer. That does not hold after retries, or
 * if the node stalled in the middle of a reply.
 */
static bool can_stop_scan(const struct kw_link *link, const struct kw_request *req, uint64_t now_us,
                          uint64_t timeout_us) {
    if (link->repeated > 0) return false;
    return !(req->flags & KW_REQF_REPLYING) || now_us - link->last_read_us < timeout_us;
}

static void expire(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    /* Keep an abandoned request's link: a popped element can only be recovered through it. */
    if (link->tail->flags & KW_REQF_ABANDONED) return;
    bool only_placeholders = true;
    struct kw_request *next;
    for (struct kw_request *req = link->head; req; req = next) {
        next = req->link_next;
        if (!req->pipeline) continue;
        if (!is_overdue(link, req, now_us, timeout_us)) {
            only_placeholders = false;
            if (can_stop_scan(link, req, now_us, timeout_us)) break;
            continue;
        }
        if (req->flags & KW_REQF_EXCLUSIVE) {
            kw_private_link_upload_cancel(req);
            /* The placeholder is installed before the link closes, so the request completes only once. */
            if (!expire_inflight(link, req) && !kw_link_is_closing(link)) kw_link_abandon(link);
            return;
        }
        expire_inflight(link, req);
        if (kw_link_is_closing(link)) return;
    }
    /* No client is waiting and the link is unresponsive, so reconnect. */
    if (only_placeholders && link->head && kw_link_stalled_us(link, now_us) >= 2 * timeout_us) {
        kw_link_close(link, "no reply within twice 'request-timeout'");
        kw_server_refresh_topology(link->worker->server);
    }
}

/* Sends the reads that any node can serve, such as COMMAND, to another one. A script could stall that node too. */
static void reroute_keyless_reads(struct kw_link *link) {
    const uint32_t mask =
        KW_REQF_READONLY | KW_REQF_RUNS_SCRIPTS | KW_REQF_EXCLUSIVE | KW_REQF_REPLYING | KW_REQF_PUBLISH;
    for (struct kw_request *req = link->head, *next; req; req = next) {
        next = req->link_next;
        if (!req->pipeline || req->slot >= 0 || req->target || req->skip_total) continue;
        if ((req->flags & mask) != KW_REQF_READONLY || kw_route_node(link->worker, req) == link->node) continue;
        (void)leave_placeholder(link, req);
        kw_request_clear_reply(link->worker, req);
        req->reply_type = 0;
        kw_active_list_park(req, 0);
    }
}

/* Fails requests that have timed out. Their late replies are dropped. */
static void on_tick(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    if (link->head && kw_link_stalled_us(link, now_us) >= KW_UNRESPONSIVE_US && link->node &&
        kw_node_is_avoided(link->node))
        reroute_keyless_reads(link);
    if (link->head && (link->head->flags | link->tail->flags) & KW_REQF_ABANDONED) kw_unblock_link(link, false);
    if (link->borrower) kw_rtt_extend_timeouts(link, now_us, timeout_us);
    if (link->head && !link->paused) expire(link, now_us, timeout_us);
    /* WAIT returns within request-timeout, so the node itself is unresponsive while writes await confirmation. */
    if (KW_UNLIKELY(link->confirm.unconfirmed != NULL) && link->head && !kw_link_is_closing(link) &&
        kw_link_stalled_us(link, now_us) >= timeout_us + WAIT_GRACE_US) {
        kw_link_close(link, "no reply within 'request-timeout'");
        kw_server_refresh_topology(link->worker->server);
    }
}

const struct kw_link_user kw_link_user = {
    .received = on_received,
    .lost = on_link_lost,
    .confirmed = kw_durable_confirmed,
    .tick = on_tick,
};
