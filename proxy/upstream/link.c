/*
 * The state of a link and its two queues: the bytes to write, and the requests that await a reply. Nothing here does
 * more than queue, so any code can call it. link_internal.h lists the files that build on this one.
 */
#include "proxy/upstream/link_internal.h"

#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/resp/wake.h"
#include "base/sm.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_queue.h"

enum {
    PAUSE_ABOVE = 1024 * 1024, /* bytes of replies that wait for earlier ones */
};

static void check_link(const void *object) {
    const struct kw_link *link = object;
    KW_ASSERT(link->state != KW_LINK_LOGGING_IN || link->login);
    KW_ASSERT(link->state != KW_LINK_READY || !link->login);
    KW_ASSERT(link->state == KW_LINK_CONNECTING || !link->dial);
}

#define BIT(state) KW_SM_BIT(KW_LINK_##state)
static const struct kw_sm link_sm = {
    .next = {[KW_LINK_QUEUED] = BIT(CONNECTING) | BIT(FAILED),
             [KW_LINK_CONNECTING] = BIT(LOGGING_IN) | BIT(READY) | BIT(FAILED),
             [KW_LINK_LOGGING_IN] = BIT(READY) | BIT(CLOSED) | BIT(FAILED),
             [KW_LINK_READY] = BIT(CLOSED) | BIT(FAILED)},
    .invariant = check_link,
};

void kw_link_set_state(struct kw_link *link, enum kw_link_state state) {
    KW_SM_MOVE(&link_sm, link, state, state);
}

void kw_link_logged_in(struct kw_link *link) {
    kw_free(link->login);
    link->login = NULL;
    kw_link_set_state(link, KW_LINK_READY);
    if (kw_link_unsent_bytes(link)) kw_link_mark_dirty(link);
}

int kw_link_set_protocol(struct kw_link *link, int resp) {
    int err = kw_internal_request_send(link, NULL, "HELLO %d", resp);
    if (!err) link->resp = (uint8_t)resp;
    return err;
}

int kw_link_match_protocol(struct kw_link *link, const struct kw_request *req) {
    int resp = kw_request_resp(req);
    return link->mixes_protocols && link->resp != resp ? kw_link_set_protocol(link, resp) : 0;
}

KW_INLINE void kw_link_mark_dirty(struct kw_link *link) {
    if (link->dirty) return;
    link->dirty = true;
    link->dirty_next = link->worker->links.dirty;
    link->worker->links.dirty = link;
}

void kw_link_wake(struct kw_link *link) {
    bool is_uploading = link->tail && link->tail->attempt.link_end == UINT64_MAX;
    if (!link->needs_wake || link->state != KW_LINK_READY || link->stream.writing || is_uploading) return;
    if (kw_link_unsent_bytes(link) > 0) return;
    link->needs_wake = false;
    (void)kw_stream_write(&link->stream, KW_RESP_WAKE, strlen(KW_RESP_WAKE)); /* the next read reports an error */
}

uint64_t kw_link_sent_offset(const struct kw_link *link) {
    /* Bytes that libuv still holds may be partly written, so they count as sent. */
    return kw_link_has_connected(link) && !link->login ? link->enqueued - kw_link_unsent_bytes(link) : 0;
}

KW_INLINE struct kw_request *kw_link_pop(struct kw_link *link) {
    struct kw_request *req = link->head;
    link->head = req->attempt.link_next;
    if (!link->head) {
        link->tail = NULL;
        link->repeated = 0;
    }
    if (link->batch.last == req) link->batch.last = NULL;
    link->worker->links.awaited--;
    req->attempt.link_next = NULL;
    kw_request_prefetch(link->head);
    return req;
}

void kw_link_await(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(link->streaming == req);
    kw_link_queue_expect_reply(link, req);
    req->attempt.link_end = UINT64_MAX; /* incomplete until kw_private_link_upload_sent() */
    kw_link_queue_push(link, req);
}

int kw_link_send_internal(struct kw_link *link, const struct kw_reply_handler *handler, const char *bytes, size_t len) {
    static const struct kw_reply_handler default_handler = {.reply = kw_internal_request_check_reply};
    const char *copy = len ? kw_outq_copy_try(&link->out, link->worker->pool, bytes, len, KW_LINK_OUT_CHUNK) : bytes;
    if (!copy) return KW_ENOMEM;
    struct kw_request *req = kw_request_new(link->worker);
    req->plan.flags = KW_REQF_INTERNAL;
    req->internal.handler = handler ? handler : &default_handler;
    if (req->internal.handler->is_setup) kw_link_queue_share_frame(link, req, copy, len);
    kw_request_set_state(req, KW_REQ_INFLIGHT);
    return kw_link_queue_end(link, req, len);
}

struct kw_request *kw_link_insert_internal(struct kw_link *link, struct kw_request *previous,
                                           const struct kw_reply_handler *handler) {
    struct kw_request *req = kw_request_new(link->worker), **at = previous ? &previous->attempt.link_next : &link->head;
    req->plan.flags = KW_REQF_INTERNAL;
    req->internal.handler = handler;
    kw_request_set_state(req, KW_REQ_INFLIGHT);
    req->attempt.link = link;
    req->attempt.link_next = *at;
    req->attempt.sent_us = kw_worker_now_us(link->worker);
    if (!*at) link->tail = req;
    link->worker->links.awaited++;
    return *at = req;
}

KW_NOINLINE int kw_link_send_asking(struct kw_link *link, const struct kw_request *req) {
    static const char asking[] = "*1\r\n$6\r\nASKING\r\n";
    return req->attempt.asking ? kw_link_send_internal(link, NULL, asking, sizeof(asking) - 1) : 0;
}

/* A node that is running a long script rejects the switch. The next request then sends it again. */
static void on_touch_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    if (kw_node_busy_matches(text, len)) link->touch = KW_TOUCH_UNKNOWN;
}

KW_NOINLINE int kw_link_set_no_touch(struct kw_link *link, bool no_touch) {
    static const struct kw_reply_handler handler = {.reply = on_touch_reply};
    uint8_t wanted = no_touch ? KW_TOUCH_DISABLED : KW_TOUCH_DEFAULT;
    if (link->touch == wanted) return 0;
    int err = kw_internal_request_send(link, &handler, "CLIENT NO-TOUCH %s", no_touch ? "ON" : "OFF");
    if (!err) link->touch = wanted;
    return err;
}

int kw_link_send_untracked(struct kw_link *link, const char *bytes, size_t len) {
    if (!kw_outq_copy_try(&link->out, link->worker->pool, bytes, len, KW_LINK_OUT_CHUNK)) return KW_ENOMEM;
    link->enqueued += len;
    kw_link_mark_dirty(link);
    return 0;
}

int kw_link_send_bytes(struct kw_link *link, struct kw_chunk *chunk, size_t off, size_t len) {
    int err = kw_outq_add_try(&link->out, link->worker->pool, chunk, off, len);
    if (!err) link->enqueued += len;
    return err;
}

/* A mark or a seal delays nobody, except the clients whose replies wait for that seal. */
static bool only_one_client(const struct kw_link *link) {
    const struct kw_pipeline *pipeline = link->head->pipeline;
    for (const struct kw_request *req = link->head; req; req = req->attempt.link_next) {
        const struct kw_reply_handler *handler = req->plan.flags & KW_REQF_INTERNAL ? req->internal.handler : NULL;
        if (req->pipeline != pipeline && !(handler && handler->may_wait)) return false;
    }
    for (const struct kw_request *req = link->seals.unsealed.head; req; req = req->attempt.link_next) {
        if (req->pipeline != pipeline) return false;
    }
    return !link->seals.is_repeating;
}

/* Returns true if the client whose reply is next has so much unread output that the link should pause. */
static bool client_is_backlogged(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    const struct kw_pipeline *pipeline = req->pipeline;
    if (!pipeline) return false;
    if (pipeline->queue_head == req) return kw_pipeline_client.is_backlogged(pipeline);
    /* This reply waits for earlier ones. They must use another link, or the pause would deadlock. */
    const struct kw_request *first = pipeline->queue_head;
    return pipeline->held_bytes > PAUSE_ABOVE && first && !first->group && first->attempt.link &&
           first->attempt.link != link;
}

void kw_link_check_pause(struct kw_link *link) {
    bool pause = link->head && !kw_link_is_closing(link) && client_is_backlogged(link) && only_one_client(link) &&
                 !(link->owner && link->owner->pushed);
    if (pause) link->head->pipeline->stalls_link = true;
    if (pause == link->paused) return;
    link->paused = pause;
    link->worker->routes.seq++;
    if (kw_link_is_closing(link)) return;
    if (!pause) link->resumed_us = kw_worker_now_us(link->worker);
    kw_stream_read(&link->stream, !pause);
}

const struct kw_request *kw_link_first_work(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    while (req && (req->plan.flags & (KW_REQF_INTERNAL | KW_REQF_SCRIPT)) == KW_REQF_INTERNAL)
        req = req->attempt.link_next;
    return req;
}

bool kw_link_awaits(const struct kw_link *link, const struct kw_request *req) {
    const struct kw_request *at = link->head;
    while (at && at != req) at = at->attempt.link_next;
    return at != NULL;
}

/* Measures from the last read, from when the first request was sent, or from `resumed_us`, whichever is latest. */
uint64_t kw_link_stalled_us(const struct kw_link *link, uint64_t now_us) {
    uint64_t since_us =
        link->last_read_us > link->head->attempt.sent_us ? link->last_read_us : link->head->attempt.sent_us;
    if (since_us < link->resumed_us) since_us = link->resumed_us;
    return now_us > since_us ? now_us - since_us : 0;
}
