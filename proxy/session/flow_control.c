/*
 * Compares a client's buffered input, output and requests in flight with their limits. The session acts on the result.
 */
#include "proxy/session/flow_control.h"

#include <string.h>

#include "base/log.h"
#include "proxy/core/features.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/gate.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"
#include "proxy/upstream/watch_set.h"

enum { INFLIGHT_MAX = 1024 }; /* requests of one client; further ones wait */

enum {
    WINDOW_BYTES = 4 * 1024 * 1024,    /* max expected reply bytes per client */
    SHARE_BYTES = 128 * 1024,          /* expected reply bytes that are always allowed */
    WORKER_BYTES = 32 * 1024 * 1024,   /* max expected reply bytes per worker */
    UNREAD_BYTES = 1024 * 1024,        /* unread output that is always allowed */
    UNAUTHENTICATED_BYTES = 64 * 1024, /* max unread output before the first login */
    GRACE_S = 1,
    SHIFT_MAX = 40,
    STUCK_MS = 500,
    AHEAD_BYTES = 16 * 1024 * 1024,
};

/*
 * Returns how much output may be unread before requests wait. A client may write all its requests before it reads, so
 * they are buffered while they are smaller than the unread replies. A client that reads nothing may be waiting for
 * their effects, so the limit doubles every second. Eventually all run, as in Redis, unless client-output-buffer-limit
 * closes the client.
 */
static KW_NOINLINE size_t unread_allowed(const struct kw_session *session) {
    if (!session->ever_authenticated) return UNAUTHENTICATED_BYTES;
    size_t allowed = UNREAD_BYTES;
    size_t waiting = kw_intake_backlog(session);
    if (waiting > kw_server_limits(session->worker->server)->query_buffer_max / 2) return SIZE_MAX;
    uint32_t stalled_s = kw_worker_now_s(session->worker) - session->wrote_s;
    if (stalled_s > GRACE_S) {
        stalled_s -= GRACE_S;
        allowed <<= stalled_s < SHIFT_MAX ? stalled_s : SHIFT_MAX;
    }
    return waiting > allowed ? waiting : allowed;
}

KW_INLINE bool kw_flow_control_is_backlogged(const struct kw_session *session) {
    size_t unread = kw_session_output_bytes(session);
    return KW_UNLIKELY(unread > UNAUTHENTICATED_BYTES) && unread > unread_allowed(session);
}

bool kw_flow_control_caught_up(const struct kw_session *session) {
    size_t unread = kw_session_output_bytes(session);
    return unread <= UNREAD_BYTES / 2 || unread <= unread_allowed(session) / 2;
}

/*
 * Returns true if the client has enough requests in flight for its average reply size. Four are always allowed. The
 * window shrinks when many clients fetch large values, to limit head-of-line blocking.
 */
static KW_INLINE bool window_is_full(const struct kw_session *session) {
    size_t reply_bytes = (size_t)session->pipeline.reply_avg + 1;
    size_t expected = (session->pipeline.inflight + 1) * reply_bytes;
    if (KW_LIKELY(expected <= SHARE_BYTES) || session->pipeline.inflight < 4) return false;
    return expected > WINDOW_BYTES || session->worker->links.awaited * reply_bytes > WORKER_BYTES;
}

bool kw_flow_control_is_in_transaction(const struct kw_session *session) {
    return session->transaction || kw_watch_is_open(&session->pipeline);
}

bool kw_flow_control_holds_locks(const struct kw_session *session) {
    return session->cold && session->cold->keepalive_locks;
}

static bool has_open_work(const struct kw_session *session) {
    return kw_flow_control_is_in_transaction(session) || kw_flow_control_holds_locks(session);
}

bool kw_flow_control_is_just_borrowed(const struct kw_session *session) {
    if (has_open_work(session)) return false;
    return session->last_command && strcmp(kw_command_by_id(session->last_command - 1U)->name, "ping") == 0;
}

bool kw_flow_control_is_leaving(const struct kw_session *session) {
    if (!session->pipeline.leaving || session->pipeline.input_closed) return false;
    if (session->grace_expired) return true;
    return !has_open_work(session) && !kw_flow_control_is_just_borrowed(session);
}

bool kw_flow_control_is_mid_operation(const struct kw_session *session) {
    const struct kw_intake *intake = session->intake;
    return session->transaction || session->pipeline.input_closed ||
           (intake && (intake->big_count > 0 || intake->backlog.bytes > KW_DEPARTING_BYTES_MAX));
}

/* Decides for a session that is waiting or departing. A departing one first finishes its operation and its WATCH. */
static bool must_pause(const struct kw_session *session) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (session->wait_unpause || session->wait_script || session->throttled) return true;
    return !kw_flow_control_is_mid_operation(session) && (!kw_watch_is_open(pipeline) || kw_watch_is_lost(pipeline));
}

static KW_INLINE bool is_at_limit(const struct kw_session *session) {
    return session->pipeline.inflight >= INFLIGHT_MAX || window_is_full(session) ||
           session->pipeline.held_bytes > WINDOW_BYTES || kw_flow_control_is_backlogged(session);
}

static KW_INLINE bool is_flagged(const struct kw_session *session) {
    return session->wait_unpause || session->wait_script || session->throttled || session->departing;
}

/* kw_flow_control_is_full() for a session that is closing, waiting or leaving. */
static KW_NOINLINE bool is_held_back(const struct kw_session *session) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (pipeline->closing || pipeline->close_after_reply) return true;
    if (kw_order_gate_is_closed(pipeline)) {
        bool is_uploading = pipeline->order.has_exclusive && session->intake && session->intake->streaming;
        return !(is_uploading && kw_private_link_upload_ready(pipeline));
    }
    return kw_flow_control_is_leaving(session) || (is_flagged(session) && must_pause(session)) || is_at_limit(session);
}

KW_INLINE bool kw_flow_control_is_full(const struct kw_session *session) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (KW_UNLIKELY(kw_order_gate_is_closed(pipeline) || pipeline->leaving || pipeline->close_after_reply ||
                    pipeline->closing) ||
        KW_UNLIKELY(is_flagged(session)))
        return is_held_back(session);
    return KW_UNLIKELY(is_at_limit(session));
}

bool kw_flow_control_is_blocked(const struct kw_session *session) {
    const struct kw_request *last = session->pipeline.queue_tail;
    const uint32_t excluded = KW_REQF_WATCH | KW_REQF_LOCAL;
    return session->wait_unpause ||
           (session->pipeline.order.has_exclusive && last && last->plan.flags & KW_REQF_EXCLUSIVE &&
            !(last->plan.flags & excluded) && !last->attempt.is_streamed);
}

/* Keep reading while a node is unresponsive, so that request-timeout also starts for the next requests. */
static bool reads_ahead(const struct kw_session *session) {
    return session->stuck_ms && kw_worker_now_ms(session->worker) - session->stuck_ms >= STUCK_MS &&
           kw_intake_backlog(session) < AHEAD_BYTES;
}

bool kw_flow_control_keeps_reading(const struct kw_session *session) {
    /* This cannot deadlock, because kw_flow_control_over_limit() disconnects an unauthenticated client that does not
     * read. */
    if (!session->ever_authenticated) return false;
    return kw_flow_control_is_blocked(session) || kw_flow_control_is_backlogged(session) || reads_ahead(session);
}

void kw_flow_control_tick(struct kw_session *session) {
    size_t queued = kw_stream_unsent(&session->stream);
    uint32_t seen = queued < UINT32_MAX ? (uint32_t)queued : UINT32_MAX;
    /* The kernel accepted part of the pending write, so the client is reading. */
    if (seen < session->queued_seen) session->wrote_s = kw_worker_now_s(session->worker);
    session->queued_seen = seen;
    /* The unread limit grows over time, so the client may be able to resume. */
    if (session->intake || session->pipeline.stalls_link) kw_session_mark_dirty(session);
}

size_t kw_flow_control_unread(const struct kw_session *session) {
    return kw_session_output_bytes(session) + session->pipeline.held_bytes +
           (session->cold ? session->cold->pipeline.pushes.bytes : 0);
}

static bool over_unauthenticated_limit(struct kw_session *session) {
    static struct kw_log_limit lines;
    if (kw_flow_control_unread(session) <= UNAUTHENTICATED_BYTES) return false;
    kw_log_limited(&lines, KW_LOG_WARNING,
                   "Closed %s: it has not authenticated and is not reading its replies. Correct the client's "
                   "credentials, or block it if you do not recognize it.",
                   kw_session_describe(session));
    session->worker->stats.output_limit_closed++;
    return true;
}

bool kw_flow_control_over_limit(struct kw_session *session) {
    if (!session->ever_authenticated) return over_unauthenticated_limit(session);
    enum kw_output_class class = session->subscribed ? KW_OUTPUT_PUBSUB : KW_OUTPUT_NORMAL;
    const struct kw_output_limit *limit = &kw_server_limits(session->worker->server)->output[class];
    size_t bytes = kw_flow_control_unread(session);
    uint32_t now = kw_worker_now_s(session->worker);
    bool over_soft = limit->soft && bytes > limit->soft;
    if (!over_soft) {
        session->over_soft_s = 0;
    } else if (!session->over_soft_s) {
        session->over_soft_s = now;
    }
    bool over_hard = limit->hard && bytes > limit->hard;
    if (!over_hard && !(over_soft && now - session->over_soft_s > limit->soft_s)) return false;
    static struct kw_log_limit lines;
    kw_log_limited(&lines, KW_LOG_WARNING,
                   "Closed %s: output buffer limit exceeded. Its %zu unread bytes are over the %s limit of class '%s'. "
                   "Make it read replies faster or request less data, or raise 'client-output-buffer-limit'.",
                   kw_session_describe(session), bytes, over_hard ? "hard" : "soft",
                   class == KW_OUTPUT_PUBSUB ? "pubsub" : "normal");
    session->worker->stats.output_limit_closed++;
    return true;
}

/* ---- Eviction */

static size_t frame_bytes(const struct kw_request *req) {
    return kw_frame_bytes(&req->frame) + req->replay.command.bytes;
}

/* A request keeps its command until it has a reply, because it may have to be sent again. */
static size_t request_bytes(const struct kw_pipeline *pipeline) {
    size_t bytes = 0;
    for (const struct kw_request *req = pipeline->queue_head; req; req = req->queue_next) {
        const struct kw_request_group *group = req->group;
        bytes += sizeof(*req) + frame_bytes(req) + (size_t)req->blocking.wait_kib * 1024;
        for (uint32_t i = 0; group && i < group->part_count; i++) {
            if (group->parts[i]) bytes += sizeof(*req) + frame_bytes(group->parts[i]);
        }
    }
    return bytes;
}

static size_t text_bytes(const char *text) {
    return text ? strlen(text) : 0;
}

static size_t cold_bytes(const struct kw_session_cold *cold) {
    if (!cold) return 0;
    return text_bytes(cold->name) + text_bytes(cold->lib_name) + text_bytes(cold->lib_version) +
           cold->pipeline.watched.len + kw_watch_set_bytes(cold->pipeline.watch_set);
}

size_t kw_flow_control_memory(const struct kw_session *session) {
    return kw_flow_control_unread(session) + kw_intake_bytes_held(session) + request_bytes(&session->pipeline) +
           kw_transaction_bytes(session) + cold_bytes(session->cold) +
           (session->cold ? kw_features.listener_bytes(session) : 0);
}

/* While the limit is exceeded, the worker with the largest client overall closes it, one client per tick. */

void kw_flow_control_evict_add(struct kw_evict *evict, struct kw_session *session) {
    size_t bytes = kw_flow_control_memory(session);
    evict->sum += bytes;
    if (bytes <= evict->largest_bytes || session->no_evict) return;
    evict->largest_bytes = bytes;
    evict->largest = session;
}

void kw_flow_control_evict_end(const struct kw_evict *evict, struct kw_worker *worker) {
    atomic_store_explicit(&worker->clients.bytes, evict->sum, memory_order_relaxed);
    atomic_store_explicit(&worker->clients.largest_bytes, evict->largest_bytes, memory_order_relaxed);
    size_t max = kw_server_limits(worker->server)->clients_memory_max;
    if (!max || !evict->largest || evict->largest->pipeline.closing) return;
    size_t total = 0;
    for (unsigned i = 0; i < worker->server->worker_count; i++) {
        struct kw_worker_clients *other = &worker->server->workers[i].clients;
        total += atomic_load_explicit(&other->bytes, memory_order_relaxed);
        if (atomic_load_explicit(&other->largest_bytes, memory_order_relaxed) > evict->largest_bytes) return;
    }
    if (total <= max) return;
    static struct kw_log_limit lines;
    kw_log_limited(
        &lines, KW_LOG_WARNING,
        "Closed %s: 'maxmemory-clients' exceeded. All clients use %zu bytes, the limit is %zu, and this client used "
        "the most (%zu). Make it read replies faster, or send, queue or request less data, or raise "
        "'maxmemory-clients'.",
        kw_session_describe(evict->largest), total, max, evict->largest_bytes);
    worker->stats.output_limit_closed++;
    kw_session_close(evict->largest);
}
