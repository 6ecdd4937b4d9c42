/*
 * Parses client input into commands. A frame that is entirely in the read buffer is parsed in place. Any other is
 * copied to a separate chunk, the partial-frame buffer, except that large arguments are kept by reference. Under
 * backpressure, input goes to the backlog and reading stops.
 */
#include "proxy/session/intake.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "proxy/core/client_command.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/session.h"
#include "proxy/settings/settings.h"

enum { CARRY_MIN = 512, RESUME_SLICE = 1024 * 1024 };

/* The unparsed part of a chunk. */
struct input {
    struct kw_chunk *chunk;
    size_t off;
    size_t len;
};

static void advance(struct input *in, size_t len) {
    in->off += len;
    in->len -= len;
}

static const struct kw_request_limits *limits_of(const struct kw_session *session) {
    return &kw_server_limits(session->worker->server)->request[session->authenticated];
}

static struct kw_intake *intake_get(struct kw_session *session) {
    if (!session->intake) {
        session->intake = kw_calloc(1, sizeof(*session->intake));
        kw_request_parser_init(&session->intake->parse);
        session->pipeline.upload = &session->intake->upload;
    }
    return session->intake;
}

/* Discards the current frame but keeps the backlog. */
static void frame_clear(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    struct kw_pool *pool = session->worker->pool;
    if (intake->partial) kw_chunk_unref(intake->partial);
    for (unsigned i = 0; i < intake->big_count; i++) kw_outq_clear(&intake->bigs[i].data, pool);
    kw_free(intake->bigs);
    kw_request_parser_reset(&intake->parse);
    intake->partial = NULL;
    intake->bigs = NULL;
    intake->big_count = 0;
    intake->big_left = intake->big_bytes = 0;
    intake->streaming = intake->ready = false;
    intake->upload = (struct kw_upload){0};
}

void kw_intake_free(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    if (!intake) return;
    frame_clear(session);
    kw_outq_clear(&intake->backlog, session->worker->pool);
    kw_request_parser_deinit(&intake->parse);
    kw_free(intake);
    session->intake = NULL;
    session->pipeline.upload = NULL;
}

bool kw_intake_waiting(const struct kw_session *session) {
    return session->intake && (session->intake->backlog.bytes > 0 || session->intake->ready);
}

size_t kw_intake_backlog(const struct kw_session *session) {
    return session->intake ? session->intake->backlog.bytes : 0;
}

size_t kw_intake_bytes_held(const struct kw_session *session) {
    const struct kw_intake *intake = session->intake;
    if (!intake) return 0;
    return (intake->partial ? intake->partial->len : 0) + intake->big_bytes + intake->backlog.bytes;
}

/* A short range is copied, because a reference would pin the whole read buffer. */
static void keep_range(const struct kw_frame_source *frame, size_t from, size_t upto, struct kw_worker *worker,
                       struct kw_outq *kept) {
    if (frame->chunk && upto - from >= KW_REF_MIN) {
        kw_client_command_share(kept, worker, frame->chunk, frame->off + from, upto - from);
    } else {
        kw_client_command_append(kept, worker, frame->base + from, upto - from);
    }
}

static void keep_inline(const struct kw_request_parser *parse, struct kw_worker *worker, struct kw_outq *kept) {
    struct kw_str text = {0};
    kw_str_resp_array(&text, parse->argc_seen);
    for (uint32_t i = 0; i < parse->argc_seen; i++)
        kw_str_resp_bulk(&text, parse->unquoted + parse->args[i].off, parse->args[i].len);
    kw_client_command_append(kept, worker, text.data, text.len);
    kw_str_deinit(&text);
}

void kw_intake_keep_client_frame(const struct kw_frame_source *frame, struct kw_worker *worker, struct kw_outq *kept) {
    frame = kw_intake_client_frame(frame);
    const struct kw_request_parser *parse = frame->parse;
    if (parse->is_inline) {
        keep_inline(parse, worker, kept);
        return;
    }
    /* The offsets come from the parser, because those in frame->bigs refer to the rewritten frame by now. */
    size_t done = 0;
    for (uint32_t i = 0, nth = 0; nth < frame->big_count; i++) {
        if (!parse->args[i].big) continue;
        const struct kw_outq *payload = &frame->bigs[nth++].data;
        KW_ASSERT(payload->bytes == parse->args[i].len);
        keep_range(frame, done, parse->args[i].off, worker, kept);
        done = parse->args[i].off;
        for (const struct kw_seg *seg = payload->head; seg; seg = seg->next)
            kw_client_command_share(kept, worker, seg->chunk, seg->off, seg->len);
    }
    keep_range(frame, done, frame->len, worker, kept);
}

/* An idle connection holds no input buffers. */
static void release_if_idle(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    if (intake && !intake->partial && !intake->streaming && intake->backlog.bytes == 0) kw_intake_free(session);
}

static KW_NOINLINE void protocol_error(struct kw_session *session, const char *text) {
    struct kw_worker *worker = session->worker;
    struct kw_request *req = kw_request_new(worker);
    req->plan.flags |= KW_REQF_LOCAL | KW_REQF_EXCLUSIVE; /* later commands are ignored */
    req->delivery.closes_client = true;
    kw_request_enqueue(&session->pipeline, req);
    kw_request_reply_error(worker, req, "ERR Protocol error: %s", text);
    kw_worker_count_failed_request(worker, req);
    kw_stats_rejected(&worker->stats, NULL);
    kw_log(KW_LOG_VERBOSE, "Protocol error from client id=%llu: %s", (unsigned long long)session->pipeline.id, text);
    kw_reply_queue_complete(worker, req);
}

static bool partial_reserve(struct kw_session *session, size_t more) {
    struct kw_intake *intake = session->intake;
    size_t have = intake->partial ? intake->partial->len : 0;
    if (intake->partial && intake->partial->cap - have >= more) return true;
    size_t cap = have + more;
    if (cap < have * 2) cap = have * 2;
    if (cap < CARRY_MIN) cap = CARRY_MIN;
    struct kw_chunk *grown = kw_chunk_new_try(session->worker->pool, cap);
    if (!grown) return false;
    if (have) memcpy(grown->data, intake->partial->data, have);
    grown->len = have;
    if (intake->partial) kw_chunk_unref(intake->partial);
    intake->partial = grown;
    return true;
}

static bool partial_append(struct kw_session *session, struct input *in, size_t len) {
    KW_ASSERT(len <= in->len);
    if (!partial_reserve(session, len)) return false;
    struct kw_chunk *partial = session->intake->partial;
    memcpy(partial->data + partial->len, in->chunk->data + in->off, len);
    partial->len += len;
    advance(in, len);
    return true;
}

static KW_NOINLINE void out_of_memory(struct kw_session *session) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Closed %s: out of memory while reading its request. Check proxy_used_memory in INFO. Lower "
                   "'client-query-buffer-limit' or 'maxclients', or add memory.",
                   kw_session_describe(session));
    kw_session_close(session);
}

/* Moves an incomplete frame from the read buffer to the partial-frame buffer, together with the parser's state. */
static KW_NOINLINE bool save_partial(struct kw_session *session, struct input *in, size_t len) {
    struct kw_worker *worker = session->worker;
    struct kw_intake *intake = intake_get(session);
    KW_ASSERT(!intake->partial);
    struct kw_request_parser spare = intake->parse;
    intake->parse = worker->parse;
    worker->parse = spare;
    kw_request_parser_reset(&worker->parse);
    size_t need = intake->parse.need < KW_BIG_MIN * 2 ? intake->parse.need : 0;
    if (!partial_reserve(session, len + need) || !partial_append(session, in, len)) {
        out_of_memory(session);
        return false;
    }
    return true;
}

/*
 * Offers the command for streaming, which replaces its keys with their stored names. If it must be buffered after all,
 * the client's names are restored, because they would otherwise be mapped twice. Returns false if memory is exhausted.
 */
static bool try_streaming(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    struct kw_chunk *original = kw_chunk_ref(intake->partial);
    intake->streaming = kw_session_reader.stream(session, intake);
    if (intake->streaming || intake->partial == original) {
        kw_chunk_unref(original);
        return true;
    }
    kw_chunk_unref(intake->partial);
    intake->partial = original;
    intake->bigs[0].at = original->len; /* only the first large argument can start a stream */
    kw_request_parser_reset(&intake->parse);
    return kw_request_parser_feed(&intake->parse, limits_of(session), original->data, original->len) == KW_REQUEST_BIG;
}

static KW_NOINLINE void big_begin(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    KW_ASSERT(intake->big_left == 0);
    struct kw_big *grown = kw_realloc_try(intake->bigs, (intake->big_count + 1) * sizeof(*grown));
    if (!grown) {
        out_of_memory(session);
        return;
    }
    intake->bigs = grown;
    intake->bigs[intake->big_count++] = (struct kw_big){.at = intake->parse.pos};
    intake->big_left = (size_t)intake->parse.bulk_len;
    if (!intake->streaming && intake->parse.bulk_len >= KW_STREAM_MIN && !try_streaming(session))
        out_of_memory(session);
}

/*
 * Streams the part of the partial-frame buffer that has not been sent yet, in pieces that are short enough to be
 * copied. A queue that held a reference would append its next bytes to the buffer, and the parser would read them.
 */
static void stream_partial(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    while (intake->partial && intake->upload.sent < intake->partial->len) {
        size_t from = intake->upload.sent, len = intake->partial->len - from;
        if (len >= KW_REF_MIN) len = KW_REF_MIN - 1;
        intake->upload.sent += len;
        kw_private_link_upload_bytes(&session->pipeline, intake->partial, from, len);
    }
}

static void big_bytes(struct kw_session *session, struct input *in) {
    struct kw_intake *intake = session->intake;
    KW_ASSERT(intake->big_count > 0);
    size_t take = in->len < intake->big_left ? in->len : intake->big_left;
    if (intake->streaming) {
        stream_partial(session);
        kw_private_link_upload_bytes(&session->pipeline, in->chunk, in->off, take);
    } else {
        if (kw_outq_add_try(&intake->bigs[intake->big_count - 1].data, session->worker->pool, in->chunk, in->off,
                            take)) {
            out_of_memory(session);
            return;
        }
        intake->big_bytes += take;
    }
    intake->big_left -= take;
    advance(in, take);
}

/* Returns how many bytes to copy next: the minimum that the parser needs, or the rest of the current line. */
static size_t bytes_to_copy(const struct kw_intake *intake, const struct input *in) {
    size_t need = intake->parse.need;
    if (need > 1) return need < in->len ? need : in->len;
    const char *start = in->chunk->data + in->off;
    const char *lf = memchr(start, '\n', in->len);
    return lf ? (size_t)(lf - start) + 1 : in->len;
}

/* Runs the complete frame in the partial-frame buffer, or keeps it there if it must wait. */
static KW_NOINLINE void run_carried(struct kw_session *session) {
    struct kw_intake *intake = session->intake;
    KW_ASSERT(!intake->streaming);
    struct kw_frame_source frame = {
        .parse = &intake->parse,
        .base = intake->partial->data,
        .chunk = intake->partial,
        .len = intake->partial->len,
        .bigs = intake->bigs,
        .big_count = intake->big_count,
    };
    intake->ready = !kw_session_reader.frame(session, &frame);
    if (!intake->ready) frame_clear(session);
}

/* After an unusual line ending, the last copy may extend past what the parser consumed. Returns that to the input. */
static void return_surplus(struct kw_intake *intake, struct input *in, size_t consumed) {
    KW_ASSERT(consumed <= intake->partial->len);
    size_t surplus = intake->partial->len - consumed;
    KW_ASSERT(surplus <= in->off);
    in->off -= surplus;
    in->len += surplus;
    intake->partial->len = consumed;
}

static void carried_frame_done(struct kw_session *session, struct input *in) {
    struct kw_intake *intake = session->intake;
    return_surplus(intake, in, intake->parse.frame_len);
    if (intake->streaming) {
        stream_partial(session);
        kw_private_link_upload_sent(&session->pipeline);
        frame_clear(session);
        return;
    }
    run_carried(session);
}

/* Continues parsing the frame in the partial-frame buffer. */
static KW_NOINLINE void step_carried(struct kw_session *session, struct input *in) {
    struct kw_intake *intake = session->intake;
    if (intake->big_left > 0) {
        big_bytes(session, in);
        return;
    }
    if (!partial_append(session, in, bytes_to_copy(intake, in))) {
        out_of_memory(session);
        return;
    }
    switch (kw_request_parser_feed(&intake->parse, limits_of(session), intake->partial->data, intake->partial->len)) {
    case KW_REQUEST_COMPLETE: carried_frame_done(session, in); break;
    case KW_REQUEST_EMPTY:
        return_surplus(intake, in, intake->parse.frame_len);
        frame_clear(session);
        break;
    case KW_REQUEST_BIG:
        return_surplus(intake, in, intake->parse.pos);
        big_begin(session);
        break;
    case KW_REQUEST_ERROR:
        /* An error reply would wait forever after a streamed request that the node has only partly received. */
        if (intake->upload.request) {
            kw_session_close(session);
        } else {
            protocol_error(session, intake->parse.error);
        }
        break;
    case KW_REQUEST_NOMEM: out_of_memory(session); break;
    case KW_REQUEST_MORE: break;
    }
}

/* Parses one frame that starts in the read buffer. */
static KW_INLINE void step_fresh(struct kw_session *session, struct input *in) {
    struct kw_worker *worker = session->worker;
    struct kw_request_parser *parse = &worker->parse;
    const char *base = in->chunk->data + in->off;
    switch (kw_request_parser_feed(parse, limits_of(session), base, in->len)) {
    case KW_REQUEST_COMPLETE: {
        size_t len = parse->frame_len;
        struct kw_frame_source frame = {.parse = parse, .base = base, .chunk = in->chunk, .off = in->off, .len = len};
        session->pipeline.has_more_input = in->len > len;
        if (kw_session_reader.frame(session, &frame)) advance(in, len);
        session->pipeline.has_more_input = false;
        break;
    }
    case KW_REQUEST_EMPTY: advance(in, parse->frame_len); break;
    case KW_REQUEST_BIG:
        if (save_partial(session, in, parse->pos)) big_begin(session);
        return;
    case KW_REQUEST_MORE: save_partial(session, in, in->len); return;
    case KW_REQUEST_ERROR: protocol_error(session, parse->error); break;
    case KW_REQUEST_NOMEM: out_of_memory(session); break;
    }
    kw_request_parser_reset(parse);
}

/* Returns true if the partial-frame buffer holds a complete frame. */
static bool is_ready(const struct kw_session *session) {
    return session->intake && session->intake->ready;
}

/* Runs commands from the input until it is empty or flow control stops the session. */
static KW_NOINLINE void process(struct kw_session *session, struct input *in) {
    while ((in->len > 0 || is_ready(session)) && !kw_flow_control_is_full(session)) {
        if (KW_UNLIKELY(is_ready(session))) {
            run_carried(session);
        } else if (KW_UNLIKELY(session->intake && session->intake->partial)) {
            step_carried(session, in);
        } else {
            step_fresh(session, in);
        }
    }
}

static void check_query_limit(struct kw_session *session) {
    size_t held = kw_intake_bytes_held(session);
    if (held <= kw_server_limits(session->worker->server)->query_buffer_max) return;
    static struct kw_log_limit limit;
    kw_log_limited(
        &limit, KW_LOG_WARNING,
        "Closed %s: 'client-query-buffer-limit' reached (%zu bytes). Send smaller requests, or raise the limit.",
        kw_session_describe(session), held);
    kw_session_close(session);
}

static void append_backlog(struct kw_session *session, struct input *in) {
    if (session->pipeline.closing || in->len == 0) return;
    struct kw_intake *intake = intake_get(session);
    if (!intake->backlog.bytes) intake->received_us = session->worker->clock.received_us;
    if (kw_outq_add_try(&intake->backlog, session->worker->pool, in->chunk, in->off, in->len)) {
        out_of_memory(session);
    }
}

void kw_intake_copy(const struct kw_session *session, struct kw_str *out) {
    const struct kw_intake *intake = session->intake;
    if (!intake) return;
    KW_ASSERT(intake->big_count == 0);
    if (intake->partial) kw_str_append(out, intake->partial->data, intake->partial->len);
    kw_outq_append_to(&intake->backlog, 0, out);
}

void kw_intake_prepend(struct kw_session *session, const char *bytes, size_t len) {
    struct kw_intake *intake = intake_get(session);
    struct kw_outq input = {0};
    KW_ASSERT(!intake->partial);
    if (!kw_outq_copy_try(&input, session->worker->pool, bytes, len, len)) {
        out_of_memory(session);
        return;
    }
    kw_outq_splice(&input, &intake->backlog);
    intake->backlog = input;
    intake->received_us = kw_worker_now_us(session->worker);
}

void kw_intake_bytes(struct kw_session *session, struct kw_chunk *chunk, size_t off, size_t len) {
    struct input in = {chunk, off, len};
    if (!kw_intake_waiting(session)) process(session, &in);
    append_backlog(session, &in);
    if (!session->intake || session->pipeline.closing) return;
    check_query_limit(session);
    if (!session->pipeline.closing) release_if_idle(session);
}

void kw_intake_resume(struct kw_session *session) {
    size_t done = 0;
    (void)kw_worker_now_us(session->worker); /* the first call in an iteration also sets received_us */
    if (session->intake) session->worker->clock.received_us = session->intake->received_us;
    while (!session->pipeline.closing && kw_intake_waiting(session) && !kw_flow_control_is_full(session) &&
           done < RESUME_SLICE) {
        struct kw_seg *seg = session->intake->backlog.head;
        if (!seg) {
            struct input nothing = {0};
            process(session, &nothing);
            continue;
        }
        /* Hold a reference while processing, because closing the session can free the backlog. */
        struct input in = {kw_chunk_ref(seg->chunk), seg->off, seg->len};
        size_t before = in.len;
        process(session, &in);
        if (!session->pipeline.closing && session->intake) {
            kw_outq_consume(&session->intake->backlog, session->worker->pool, before - in.len);
        }
        done += before - in.len;
        kw_chunk_unref(in.chunk);
    }
    if (session->pipeline.closing) return;
    release_if_idle(session);
}
