/*
 * Forwards invalidations to REDIRECT targets, in order, through the workers' mailboxes. Each worker keeps its few
 * targets in an array. If a target has disconnected, the sender is notified.
 */

#include <string.h>

#include "base/alloc.h"
#include "base/str.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/flow.h"
#include "proxy/session/session.h"
#include "proxy/tracking/internal.h"

struct invalidation {
    struct kw_worker *sender_worker;
    uint64_t from; /* client ID of the sender */
    uint64_t to;
    void (*on_target_gone)(void *session);
    size_t len;
    char frame[];
};

static struct kw_session *target_by_id(struct kw_worker *worker, uint64_t id) {
    for (size_t i = 0; i < worker->tracking->target_count; i++) {
        if (worker->tracking->targets[i]->pipeline.id == id) return worker->tracking->targets[i];
    }
    return NULL;
}

bool kw_tracking_is_target(const struct kw_session *session) {
    return target_by_id(session->worker, session->pipeline.id) != NULL;
}

void kw_tracking_add_target(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    if (target_by_id(worker, session->pipeline.id)) return;
    worker->tracking->targets =
        kw_realloc(worker->tracking->targets, (worker->tracking->target_count + 1) * sizeof(struct kw_session *));
    worker->tracking->targets[worker->tracking->target_count++] = session;
}

void kw_tracking_remove_target(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    for (size_t i = 0; i < worker->tracking->target_count; i++) {
        if (worker->tracking->targets[i] != session) continue;
        worker->tracking->targets[i] = worker->tracking->targets[--worker->tracking->target_count];
        return;
    }
}

/* Writes the invalidation to the target: unchanged in RESP3, or as a pub/sub message to a RESP2 subscriber. */
static void deliver(struct kw_session *target, const struct invalidation *invalidation) {
    static const char head[] = ">2\r\n$10\r\ninvalidate\r\n";
    static const char message[] = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    struct kw_str text = {0};
    if (target->pipeline.resp3) {
        kw_str_append(&text, invalidation->frame, invalidation->len);
    } else if (target->subscribed && invalidation->len >= sizeof(head)) {
        const char *keys = invalidation->frame + sizeof(head) - 1;
        size_t len = invalidation->len - (sizeof(head) - 1);
        kw_str_append_text(&text, message);
        if (*keys == '_') {
            kw_str_resp_null_array(&text, 2);
        } else {
            kw_str_append(&text, keys, len);
        }
    }
    if (text.len) {
        struct kw_outq *to = kw_session_push_queue(target);
        if (!kw_outq_copy_try(to, target->worker->pool, text.data, text.len, 4096) || kw_flow_over_limit(target)) {
            kw_session_close(target);
        }
    }
    kw_str_deinit(&text);
}

static void on_undeliverable(struct kw_worker *worker, void *ctx) {
    struct invalidation *invalidation = ctx;
    struct kw_session *session = kw_session_find(worker, invalidation->from);
    if (session) invalidation->on_target_gone(session);
    kw_free(invalidation);
}

static void on_invalidation(struct kw_worker *worker, void *ctx) {
    struct invalidation *invalidation = ctx;
    struct kw_session *target = target_by_id(worker, invalidation->to);
    if (target) {
        deliver(target, invalidation);
        kw_free(invalidation);
        return;
    }
    if (!kw_mailbox_call(&invalidation->sender_worker->mailbox, on_undeliverable, invalidation)) kw_free(invalidation);
}

void kw_tracking_forward(struct kw_session *from, unsigned worker, uint64_t id, const char *frame, size_t len,
                         void (*on_target_gone)(void *session)) {
    struct invalidation *invalidation = kw_calloc(1, sizeof(*invalidation) + len);
    invalidation->sender_worker = from->worker;
    invalidation->from = from->pipeline.id;
    invalidation->to = id;
    invalidation->on_target_gone = on_target_gone;
    invalidation->len = len;
    memcpy(invalidation->frame, frame, len);
    if (!kw_mailbox_call(&from->worker->server->workers[worker].mailbox, on_invalidation, invalidation))
        kw_free(invalidation);
}
