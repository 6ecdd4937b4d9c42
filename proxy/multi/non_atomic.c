/* Runs the non-atomic commands of a MULTI one at a time, as if sent outside it, and merges their replies for EXEC. */
#include "proxy/multi/non_atomic.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/request_parser.h"
#include "cluster/keyspace/multi_rule.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/order/gate.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/handler.h"
#include "proxy/session/intake.h"

struct kw_non_atomic {
    struct kw_session *session;               /* borrowed */
    struct kw_str frames;                     /* owned */
    unsigned *positions;                      /* owned; per command, the number of atomic commands before it */
    unsigned count, early;                    /* the first `early` commands run before the atomic step */
    const struct kw_command *order_sensitive; /* runs after that step and would see later writes; or NULL */
    unsigned done;
    size_t done_bytes;
    bool atomic_started;
    struct kw_outq replies, atomic_reply;
};

/* WAIT and WAITAOF do not block inside MULTI. Their last argument is replaced with the shortest timeout. */
static void append_command(struct kw_str *frames, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc) {
    long long timeout_ms;
    bool waits = (strcmp(cmd->name, "wait") == 0 || strcmp(cmd->name, "waitaof") == 0) &&
                 kw_arg_int(&argv[argc - 1], &timeout_ms) && timeout_ms >= 0;
    kw_str_resp_array(frames, argc);
    for (size_t i = 0; i < argc - waits; i++) kw_str_resp_bulk(frames, argv[i].data, argv[i].len);
    if (waits) kw_str_resp_text(frames, "1");
}

void kw_non_atomic_add(struct kw_non_atomic **queue, struct kw_session *session, unsigned queued,
                       const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (!*queue) *queue = kw_calloc(1, sizeof(**queue));
    struct kw_non_atomic *self = *queue;
    KW_ASSERT(!self->atomic_started);
    self->session = session;
    self->positions = kw_realloc(self->positions, (self->count + 1) * sizeof(*self->positions));
    self->positions[self->count++] = queued;
    append_command(&self->frames, cmd, argv, argc);
    if (queued == 0 && !kw_watch_is_active(&session->pipeline) && !kw_watch_spans_slots(&session->pipeline)) {
        self->early = self->count;
    } else if (kw_multi_rule_is_order_visible(cmd)) {
        self->order_sensitive = cmd;
    }
}

void kw_non_atomic_free(struct kw_non_atomic *queue) {
    if (!queue) return;
    struct kw_session *session = queue->session;
    struct kw_pipeline_cold *cold = session->cold ? session->pipeline.cold : NULL;
    if (cold && cold->capture && !session->pipeline.closing) kw_outq_splice(&session->pipeline.out, &cold->pushes);
    if (cold) cold->capture = NULL;
    kw_outq_clear(&queue->replies, session->worker->pool);
    kw_outq_clear(&queue->atomic_reply, session->worker->pool);
    kw_str_deinit(&queue->frames);
    kw_free(queue->positions);
    kw_free(queue);
}

size_t kw_non_atomic_bytes(const struct kw_non_atomic *queue) {
    return queue ? queue->frames.len : 0;
}

bool kw_non_atomic_check_order(const struct kw_non_atomic *queue, const struct kw_command *cmd, struct kw_str *error) {
    if (!queue->order_sensitive || cmd->key_spec_count == 0) return true;
    kw_str_resp_error(error,
                      "ERR '%s' is not supported through Keyway in the middle of a transaction. "
                      "Queue it last.",
                      queue->order_sensitive->name);
    return false;
}

/* Runs the next command. Returns false if it must wait. */
static bool run_next(struct kw_non_atomic *queue) {
    KW_ASSERT(queue->done < queue->count);
    struct kw_session *session = queue->session;
    struct kw_transaction *transaction = session->transaction;
    struct kw_request_parser parse;
    struct kw_frame_source frame = {.parse = &parse, .base = queue->frames.data + queue->done_bytes};
    kw_request_parser_init(&parse);
    (void)kw_request_parser_feed(&parse, &kw_request_unlimited, frame.base, queue->frames.len - queue->done_bytes);
    frame.len = parse.frame_len;
    session->transaction = NULL;
    bool taken = frame.len == 0 || kw_dispatch_command(session, &frame);
    struct kw_request *sent = session->pipeline.queue_head;
    if (sent && sent->plan.cmd && sent->plan.cmd->serving->how == KW_SERVE_ANY) sent->delivery.is_buffered = true;
    session->transaction = transaction;
    queue->done += taken;
    queue->done_bytes += taken ? frame.len : 0;
    kw_request_parser_deinit(&parse);
    return taken;
}

/* Returns true if the atomic step replied with null or an error, which then becomes the reply to EXEC. */
static bool has_failed(const struct kw_non_atomic *queue) {
    char head[2];
    return kw_outq_peek(&queue->atomic_reply, head, 2) == 2 && (head[0] != '*' || head[1] == '-');
}

/* Merges all replies in queue order. Returns false if out of memory. */
static bool merge_replies(struct kw_non_atomic *queue, struct kw_outq *out) {
    struct kw_worker *worker = queue->session->worker;
    char header[KW_RESP_HEADER_MAX];
    if (has_failed(queue) || queue->atomic_reply.bytes == 0) { /* or CLIENT REPLY OFF */
        kw_outq_splice(out, &queue->atomic_reply);
        return true;
    }
    unsigned total = (unsigned)kw_reply_element_take_header(worker, &queue->atomic_reply, '*') + queue->count;
    bool ok =
        kw_outq_copy_try(out, worker->pool, header, kw_str_format_resp_header(header, '*', total), sizeof(header));
    for (unsigned i = 0, next = 0; ok && i < total; i++) {
        bool is_non_atomic = next < queue->count && queue->positions[next] + next == i;
        struct kw_outq *from = is_non_atomic ? &queue->replies : &queue->atomic_reply;
        size_t bytes = kw_reply_element_bytes(from);
        next += is_non_atomic;
        ok = bytes && kw_outq_move_try(out, from, worker->pool, bytes) == 0;
    }
    return ok;
}

enum kw_non_atomic_status kw_non_atomic_resume(struct kw_non_atomic *queue) {
    struct kw_session *session = queue->session;
    struct kw_pipeline_cold *cold = &kw_session_cold(session)->pipeline;
    while (!session->pipeline.closing) {
        if (kw_order_gate_awaits_earlier(&session->pipeline)) return KW_NON_ATOMIC_WAIT;
        if (!queue->atomic_started && queue->done == queue->early) {
            queue->atomic_started = true;
            cold->capture = &queue->atomic_reply;
            return KW_NON_ATOMIC_RUN_ATOMIC;
        }
        if (queue->done == queue->count || has_failed(queue)) break;
        cold->capture = &queue->replies;
        if (!run_next(queue)) return KW_NON_ATOMIC_WAIT;
    }
    if (session->pipeline.closing) return KW_NON_ATOMIC_DONE;
    kw_session_mark_dirty(session);
    bool aborted = has_failed(queue);
    if (!merge_replies(queue, &session->pipeline.out)) kw_session_close(session);
    return aborted ? KW_NON_ATOMIC_ABORTED : KW_NON_ATOMIC_DONE;
}
