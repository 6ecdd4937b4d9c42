/*
 * Passes invalidations to other clients (REDIRECT), in order, as messages between workers. The clients that receive
 * them are in a short list of their worker, because there are never many.
 */

#include <string.h>

#include "base/alloc.h"
#include "base/str.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/flow.h"
#include "proxy/session/session.h"
#include "proxy/tracking/tracking.h"

struct note {
    struct kw_worker *home;
    uint64_t from; /* client id of the sender */
    uint64_t to;
    void (*gone)(void *session);
    size_t len;
    char frame[];
};

static struct kw_session *target_by_id(struct kw_worker *worker, uint64_t id) {
    for (size_t i = 0; i < worker->tracking->target_count; i++) {
        if (worker->tracking->targets[i]->pipeline.id == id) return worker->tracking->targets[i];
    }
    return NULL;
}

void kw_tracking_make_target(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    if (target_by_id(worker, session->pipeline.id)) return;
    worker->tracking->targets =
        kw_realloc(worker->tracking->targets, (worker->tracking->target_count + 1) * sizeof(struct kw_session *));
    worker->tracking->targets[worker->tracking->target_count++] = session;
}

void kw_tracking_leave_target(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    for (size_t i = 0; i < worker->tracking->target_count; i++) {
        if (worker->tracking->targets[i] != session) continue;
        worker->tracking->targets[i] = worker->tracking->targets[--worker->tracking->target_count];
        return;
    }
}

/*
 * Writes the invalidation to the client: as it is in RESP3, as a pub/sub message in RESP2 when the client is
 * subscribed.
 */
static void hand_on(struct kw_session *target, const struct note *note) {
    static const char head[] = ">2\r\n$10\r\ninvalidate\r\n";
    static const char message[] = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    struct kw_str text = {0};
    if (target->pipeline.resp3) {
        kw_str_append(&text, note->frame, note->len);
    } else if (target->subscribed && note->len >= sizeof(head)) {
        const char *keys = note->frame + sizeof(head) - 1;
        size_t len = note->len - (sizeof(head) - 1);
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

static void come_back(struct kw_worker *worker, void *ctx) {
    struct note *note = ctx;
    struct kw_session *session = kw_session_find(worker, note->from);
    if (session) note->gone(session);
    kw_free(note);
}

static void arrive(struct kw_worker *worker, void *ctx) {
    struct note *note = ctx;
    struct kw_session *target = target_by_id(worker, note->to);
    if (target) {
        hand_on(target, note);
        kw_free(note);
        return;
    }
    if (!kw_mailbox_call(&note->home->mailbox, come_back, note)) kw_free(note);
}

void kw_tracking_forward(struct kw_session *from, unsigned worker, uint64_t id, const char *frame, size_t len,
                         void (*gone)(void *session)) {
    struct note *note = kw_calloc(1, sizeof(*note) + len);
    note->home = from->worker;
    note->from = from->pipeline.id;
    note->to = id;
    note->gone = gone;
    note->len = len;
    memcpy(note->frame, frame, len);
    if (!kw_mailbox_call(&from->worker->server->workers[worker].mailbox, arrive, note)) kw_free(note);
}
