/*
 * Forwards invalidations to REDIRECT targets, in order. Each worker keeps its few targets in an array. If a target has
 * disconnected, the tracking client is notified.
 *
 * A target on this proxy is reached through its worker's mailbox. One on another proxy is reached through the metadata
 * leader (meta/peer_task.c). To bound the leader's work, a worker has one batch in flight to each proxy:
 *
 *   question   CLIENT INVALIDATE id frame [id frame ...]; an empty frame only makes the client a target
 *   answer     the number of frames whose target exists; the proxy's first client ID, and "-id " for each other frame
 *
 * If a batch may be lost, its tracking clients are closed. A proxy that loses the leader also closes its targets.
 */

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/str.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/family_sync.h"
#include "proxy/meta/peer_task.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/session.h"
#include "proxy/tracking/internal.h"

enum {
    BATCH_BYTES = 512 * 1024, /* half of what a question may have; the rest is for flushes */
    PAIR_OVERHEAD = 40,       /* bytes of a client ID and the RESP headers */
    ID_SIZE = 24,
};

struct invalidation {
    struct kw_worker *sender_worker;
    uint64_t from; /* client ID of the sender */
    uint64_t to;
    size_t len;
    char frame[];
};

/* The next batch for a proxy. It exists while the previous one is in flight. */
struct kw_tracking_outbox {
    LIST_ENTRY(kw_tracking_outbox) entry;
    uint64_t proxy; /* its first client ID */
    struct kw_args batch;
    size_t bytes;
};

/* ---- Targets */

static struct kw_tracking_target *target_by_id(struct kw_worker *worker, uint64_t id) {
    for (size_t i = 0; i < worker->tracking->target_count; i++) {
        if (worker->tracking->targets[i].session->pipeline.id == id) return &worker->tracking->targets[i];
    }
    return NULL;
}

bool kw_tracking_redirect_is_target(const struct kw_session *session) {
    return target_by_id(session->worker, session->pipeline.id) != NULL;
}

void kw_tracking_redirect_add_target(struct kw_session *session, bool is_remote) {
    struct kw_tracking_state *state = session->worker->tracking;
    struct kw_tracking_target *target = target_by_id(session->worker, session->pipeline.id);
    if (target) {
        target->is_remote |= is_remote;
        return;
    }
    state->targets = kw_realloc(state->targets, (state->target_count + 1) * sizeof(*state->targets));
    state->targets[state->target_count++] = (struct kw_tracking_target){session, is_remote};
}

void kw_tracking_redirect_remove_target(struct kw_session *session) {
    struct kw_tracking_state *state = session->worker->tracking;
    struct kw_tracking_target *target = target_by_id(session->worker, session->pipeline.id);
    if (target) *target = state->targets[--state->target_count];
}

void kw_tracking_redirect_check_targets(struct kw_worker *worker) {
    for (size_t i = worker->tracking->target_count; i-- > 0;) {
        struct kw_tracking_target target = worker->tracking->targets[i];
        if (target.is_remote && !kw_family_sync_is_confirmed(worker->server)) kw_session_close(target.session);
    }
}

/* Writes the invalidation to the target: unchanged in RESP3, or as a pub/sub message to a RESP2 subscriber. */
static void deliver(struct kw_session *target, struct kw_arg frame) {
    static const char head[] = KW_INVALIDATE_HEAD;
    static const char message[] = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    struct kw_str text = {0};
    if (target->pipeline.resp3) {
        kw_str_append(&text, frame.data, frame.len);
    } else if (target->subscribed && frame.len >= sizeof(head)) {
        const char *keys = frame.data + sizeof(head) - 1;
        size_t len = frame.len - (sizeof(head) - 1);
        kw_str_append_text(&text, message);
        if (*keys == '_') {
            kw_str_resp_null_array(&text, 2);
        } else {
            kw_str_append(&text, keys, len);
        }
    }
    if (text.len) {
        struct kw_outq *to = kw_session_push_queue(target);
        if (!kw_outq_copy_try(to, target->worker->pool, text.data, text.len, 4096) ||
            kw_flow_control_over_limit(target)) {
            kw_session_close(target);
        }
    }
    kw_str_deinit(&text);
}

/* ---- From other proxies. `task->ids` has the targets that have not been found, by position in the batch. */

static void deliver_batch(struct kw_worker *worker, void *ctx) {
    struct kw_peer_task *task = ctx;
    for (size_t i = 0; i < task->id_count; i++) {
        struct kw_arg frame = task->args.argv[3 + 2 * i];
        struct kw_session *added = frame.len ? NULL : kw_session_find(worker, task->ids[i]);
        if (added) kw_tracking_redirect_add_target(added, true);
        const struct kw_tracking_target *target = target_by_id(worker, task->ids[i]);
        if (!target) continue;
        task->ids[i] = 0;
        task->count++;
        if (frame.len) deliver(target->session, frame);
    }
}

static void answer_batch(struct kw_worker *home, void *ctx) {
    struct kw_peer_task *task = ctx;
    kw_str_printf(&task->text, "%llu ", (unsigned long long)home->server->client_id_base);
    for (size_t i = 0; i < task->id_count; i++) {
        if (task->ids[i]) kw_str_printf(&task->text, "-%llu ", (unsigned long long)task->ids[i]);
    }
    kw_peer_task_done(home, task);
}

static bool start_batch(struct kw_peer_task *task, struct kw_str *error KW_UNUSED) {
    task->id_count = task->args.argc / 2 - 1;
    task->ids = kw_calloc(task->id_count, sizeof(*task->ids));
    for (size_t i = 0; i < task->id_count; i++)
        (void)kw_arg_uint(task->args.argv[2 + 2 * i], UINT64_MAX, &task->ids[i]);
    kw_server_walk(task->home->server, &task->home->mailbox, deliver_batch, answer_batch, task);
    return true;
}

const struct kw_peer_command kw_tracking_invalidate_command = {.start = start_batch};

/* ---- To other proxies */

static void add_to_batch(struct kw_args *batch, uint64_t id, struct kw_arg frame) {
    char text[ID_SIZE];
    snprintf(text, sizeof(text), "%llu", (unsigned long long)id);
    if (!batch->argc) kw_args_add(batch, (struct kw_arg[]){kw_arg_of("CLIENT"), kw_arg_of("INVALIDATE")}, 2);
    kw_args_add(batch, (struct kw_arg[]){kw_arg_of(text), frame}, 2);
}

void kw_tracking_redirect_add_remote_target(struct kw_worker *worker, uint64_t id, kw_peer_results_fn *on_results,
                                            void *ctx) {
    struct kw_args batch = {0};
    add_to_batch(&batch, id, kw_arg_of(""));
    kw_peer_task_ask(worker, id, &batch, on_results, ctx);
}

static void on_batch_results(const struct kw_peer_task *task, void *ctx) {
    struct kw_tracking_outbox *outbox = ctx;
    bool is_lost = task->doubt.len || !task->text.len; /* a proxy whose registration has expired may still be running */
    const char *missing = is_lost ? NULL : strchr(task->text.data, '-');
    for (struct kw_tracker *at = LIST_FIRST(&task->home->tracking->trackers); at; at = LIST_NEXT(at, entry)) {
        if (at->options.redirect_proxy != outbox->proxy) continue;
        at->must_close |= is_lost;
        at->flush_queued = false;
        if (!missing) continue;
        char word[ID_SIZE];
        snprintf(word, sizeof(word), "-%llu ", (unsigned long long)at->options.redirect);
        if (strstr(missing, word)) kw_tracking_on_target_gone(at);
    }
    outbox->bytes = 0;
    if (outbox->batch.argc) {
        kw_peer_task_ask(task->home, outbox->proxy, &outbox->batch, on_batch_results, outbox);
        return;
    }
    LIST_REMOVE(outbox, entry);
    kw_free(outbox);
}

static void forward_to_proxy(struct kw_tracker *tracker, struct kw_arg frame) {
    struct kw_worker *worker = tracker->session->worker;
    struct kw_tracking_outbox *outbox = LIST_FIRST(&worker->tracking->outboxes);
    if (tracker->flush_queued) return;
    while (outbox && outbox->proxy != tracker->options.redirect_proxy) outbox = LIST_NEXT(outbox, entry);
    bool is_full = (outbox ? outbox->bytes : 0) + frame.len > BATCH_BYTES;
    if (is_full) frame = kw_arg_of(KW_FLUSH_FRAME);
    if (outbox) {
        add_to_batch(&outbox->batch, tracker->options.redirect, frame);
        outbox->bytes += frame.len + PAIR_OVERHEAD;
        tracker->flush_queued = is_full;
        return;
    }
    outbox = kw_malloc(sizeof(*outbox));
    *outbox = (struct kw_tracking_outbox){.proxy = tracker->options.redirect_proxy};
    LIST_INSERT_HEAD(&worker->tracking->outboxes, outbox, entry);
    add_to_batch(&outbox->batch, tracker->options.redirect, frame);
    kw_peer_task_ask(worker, outbox->proxy, &outbox->batch, on_batch_results, outbox);
}

/* ---- Within this proxy */

static void on_undeliverable(struct kw_worker *worker, void *ctx) {
    struct invalidation *invalidation = ctx;
    struct kw_session *session = kw_session_find(worker, invalidation->from);
    struct kw_tracker *tracker = session ? kw_tracking_tracker_of(session) : NULL;
    if (tracker) kw_tracking_on_target_gone(tracker);
    kw_free(invalidation);
}

static void on_invalidation(struct kw_worker *worker, void *ctx) {
    struct invalidation *invalidation = ctx;
    const struct kw_tracking_target *target = target_by_id(worker, invalidation->to);
    if (target) {
        deliver(target->session, (struct kw_arg){invalidation->frame, invalidation->len});
        kw_free(invalidation);
        return;
    }
    if (!kw_mailbox_call(&invalidation->sender_worker->mailbox, on_undeliverable, invalidation)) kw_free(invalidation);
}

void kw_tracking_redirect_forward(struct kw_tracker *tracker, struct kw_arg frame) {
    const struct kw_tracking_options *options = &tracker->options;
    struct kw_worker *worker = tracker->session->worker;
    KW_ASSERT(options->redirect);
    if (options->redirect_proxy) {
        forward_to_proxy(tracker, frame);
        return;
    }
    struct invalidation *invalidation = kw_malloc(sizeof(*invalidation) + frame.len);
    *invalidation = (struct invalidation){worker, tracker->session->pipeline.id, options->redirect, frame.len};
    memcpy(invalidation->frame, frame.data, frame.len);
    if (!kw_mailbox_call(&worker->server->workers[options->redirect_worker].mailbox, on_invalidation, invalidation))
        kw_free(invalidation);
}
