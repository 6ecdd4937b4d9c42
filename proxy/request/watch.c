/* See watch.h. The link is borrowed from the node's private links; an owner callback tells when it is lost. */
#include "proxy/request/watch.h"

#include <string.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/request/complete.h"
#include "proxy/request/watch_set.h"
#include "proxy/upstream/upstream.h"

int kw_watch_slot(const struct kw_pipeline *pipeline) {
    return pipeline->rare ? pipeline->rare->watch_slot : -1;
}

struct kw_link *kw_watch_link(const struct kw_pipeline *pipeline) {
    return pipeline->rare ? pipeline->rare->watch_link : NULL;
}

bool kw_watch_holds(const struct kw_pipeline *pipeline) {
    return kw_watch_slot(pipeline) >= 0;
}

bool kw_watch_spans_slots(const struct kw_pipeline *pipeline) {
    return pipeline->rare && pipeline->rare->watch_set;
}

bool kw_watch_is_lost(const struct kw_pipeline *pipeline) {
    return pipeline->rare && pipeline->rare->watch_lost;
}

bool kw_watch_is_exec(const struct kw_request *req) {
    return req->flags & KW_REQF_WATCH && req->skip_total > 0;
}

static void on_lost(struct kw_link *link) {
    struct kw_pipeline *pipeline = link->owner_ref;
    pipeline->rare->watch_link = NULL;
    pipeline->rare->watch_lost = true;
}

static const struct kw_link_owner watch_owner = {.lost = on_lost};

/* Takes the link from the client. */
static struct kw_link *detach(struct kw_pipeline *pipeline) {
    struct kw_link *link = kw_watch_link(pipeline);
    if (link) {
        link->owner = NULL;
        link->owner_ref = NULL;
    }
    if (pipeline->rare) {
        pipeline->rare->watch_link = NULL;
        pipeline->rare->watch_slot = -1;
        pipeline->rare->watch_lost = false;
        kw_str_deinit(&pipeline->rare->watched);
        struct kw_watch_set *set = pipeline->rare->watch_set;
        pipeline->rare->watch_set = NULL;
        kw_watch_set_free(set);
    }
    return link;
}

struct kw_watch_set *kw_watch_widen(struct kw_pipeline *pipeline) {
    struct kw_pipeline_rare *rare = pipeline->rare;
    if (!rare->watch_set) rare->watch_set = kw_watch_set_new(pipeline->worker, pipeline->resp3 ? 3 : 2);
    if (rare->watch_link) kw_watch_set_adopt(rare->watch_set, rare->watch_link, (unsigned)rare->watch_slot);
    rare->watch_link = NULL;
    rare->watch_slot = -1;
    return rare->watch_set;
}

struct kw_watch_set *kw_watch_take_set(struct kw_pipeline *pipeline) {
    if (!kw_watch_holds(pipeline) && !kw_watch_spans_slots(pipeline)) return NULL;
    struct kw_watch_set *set = kw_watch_widen(pipeline);
    pipeline->rare->watch_set = NULL;
    return set;
}

void kw_watch_release(struct kw_pipeline *pipeline) {
    struct kw_link *link = detach(pipeline);
    if (link && !link->closing) kw_watch_return_link(link, true);
}

/* The first WATCH makes the link the client's; later ones find it there. */
static void watched(struct kw_pipeline *pipeline, const struct kw_request *req, struct kw_link *link) {
    struct kw_pipeline_rare *rare = pipeline->rare;
    KW_ASSERT(rare); /* allocated before WATCH was sent */
    if (rare->watch_slot < 0) rare->watch_lost = false;
    rare->watch_slot = req->slot;
    rare->watch_link = link;
    link->owner = &watch_owner;
    link->owner_ref = pipeline;
}

void kw_watch_answered(struct kw_request *req, struct kw_link *link) {
    KW_ASSERT(link);
    struct kw_pipeline *pipeline = req->pipeline;
    bool ours = pipeline && kw_watch_link(pipeline) == link;
    if (kw_watch_is_exec(req)) {
        if (ours) detach(pipeline);
        /* After an error nobody knows whether the node still watches. */
        if (req->reply_type == '-') {
            kw_link_close(link, "no longer needed");
        } else {
            kw_link_put_private(link);
        }
    } else if (pipeline && req->reply_type != '-') {
        watched(pipeline, req, link);
    } else if (!ours) {
        kw_link_put_private(link);
    } else {
        /* Refused while something is watched here already: the slot has moved, and with it what was watched. */
        kw_link_close(link, "the watched slot migrated");
    }
}

void kw_watch_reply_nil(struct kw_worker *worker, struct kw_request *req) {
    const char *nil = req->flags & KW_REQF_RESP3 ? "_\r\n" : "*-1\r\n";
    req->flags &= ~(uint32_t)(KW_REQF_QUEUE_ERROR | KW_REQF_DURABLE); /* nothing has run */
    kw_request_reply_text(worker, req, nil, strlen(nil));
}

void kw_watch_exec_failed(struct kw_worker *worker, struct kw_request *req) {
    if (req->pipeline) detach(req->pipeline);
    kw_watch_reply_nil(worker, req);
    kw_request_end(worker, req);
}
