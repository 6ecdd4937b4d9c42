/* Borrows the watching link from the node's pool of private links. An owner callback reports if it is lost. */
#include "proxy/request/watch/watch.h"

#include <string.h>

#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/watch_set.h"

int kw_watch_slot(const struct kw_pipeline *pipeline) {
    return pipeline->cold ? pipeline->cold->watch_slot : -1;
}

struct kw_link *kw_watch_link(const struct kw_pipeline *pipeline) {
    return pipeline->cold ? pipeline->cold->watch_link : NULL;
}

bool kw_watch_is_active(const struct kw_pipeline *pipeline) {
    return kw_watch_slot(pipeline) >= 0;
}

bool kw_watch_spans_slots(const struct kw_pipeline *pipeline) {
    return pipeline->cold && pipeline->cold->watch_set;
}

bool kw_watch_is_open(const struct kw_pipeline *pipeline) {
    return kw_watch_is_active(pipeline) || kw_watch_spans_slots(pipeline);
}

bool kw_watch_is_lost(const struct kw_pipeline *pipeline) {
    const struct kw_pipeline_cold *cold = pipeline->cold;
    if (!kw_watch_is_open(pipeline)) return false;
    if (cold->watch_set) return kw_watch_set_has_changed(cold->watch_set);
    if (cold->watch_lost) return true;
    /* A former owner sees no more writes, and would not redirect a transaction that has no keys. */
    if (cold->watch_link->node != kw_worker_owner(pipeline->worker, (unsigned)cold->watch_slot)) return true;
    struct kw_resp_reader keys = kw_resp_reader_over(cold->watched.data, cold->watched.len);
    while (kw_namespace_number(0) && kw_resp_peek(&keys)) {
        if (kw_namespace_is_outdated(kw_resp_take_string(&keys))) return true;
    }
    return false;
}

bool kw_watch_may_renew(const struct kw_pipeline *pipeline) {
    if (kw_watch_spans_slots(pipeline)) return kw_watch_set_may_renew(pipeline->cold->watch_set);
    return kw_watch_is_active(pipeline) && !pipeline->cold->watched_may_exist;
}

bool kw_watch_append_names(const struct kw_pipeline *pipeline, struct kw_str *out) {
    if (kw_watch_spans_slots(pipeline)) return kw_watch_set_append_names(pipeline->cold->watch_set, out);
    if (kw_watch_is_active(pipeline)) kw_str_append(out, pipeline->cold->watched.data, pipeline->cold->watched.len);
    return kw_watch_may_renew(pipeline);
}

static void on_lost(struct kw_link *link) {
    struct kw_pipeline *pipeline = link->owner_ref;
    pipeline->cold->watch_link = NULL;
    pipeline->cold->watch_lost = true;
}

static const struct kw_link_owner watch_owner = {.lost = on_lost};

/* Clears the client's WATCH state and returns its link, or NULL. */
static struct kw_link *detach(struct kw_pipeline *pipeline) {
    struct kw_pipeline_cold *cold = pipeline->cold;
    if (!cold) return NULL;
    struct kw_link *link = cold->watch_link;
    struct kw_watch_set *set = cold->watch_set;
    if (link) link->owner = NULL;
    cold->watch_link = NULL;
    cold->watch_set = NULL;
    cold->watch_slot = -1;
    cold->watch_lost = cold->watched_may_exist = false;
    kw_str_deinit(&cold->watched);
    kw_watch_set_free(set);
    return link;
}

struct kw_watch_set *kw_watch_widen(struct kw_pipeline *pipeline) {
    struct kw_pipeline_cold *cold = pipeline->cold;
    if (cold->watch_set) return cold->watch_set;
    struct kw_watch_set *set = kw_watch_set_new(pipeline->worker, pipeline->resp3 ? 3 : 2);
    if (kw_watch_is_active(pipeline)) {
        /* After a loss, the link is that of a later WATCH, and lacks the earlier keys. */
        struct kw_link *link = cold->watch_lost ? NULL : cold->watch_link;
        kw_watch_set_adopt(set, link, &cold->watched, !cold->watched_may_exist);
        if (link) cold->watch_link = NULL;
    }
    kw_watch_release(pipeline);
    return cold->watch_set = set;
}

struct kw_watch_set *kw_watch_take_set(struct kw_pipeline *pipeline) {
    if (!kw_watch_is_open(pipeline)) return NULL;
    struct kw_watch_set *set = kw_watch_widen(pipeline);
    pipeline->cold->watch_set = NULL;
    return set;
}

void kw_watch_give_back(struct kw_pipeline *pipeline, struct kw_watch_set **set) {
    KW_ASSERT(!kw_watch_is_open(pipeline));
    pipeline->cold->watch_set = *set;
    *set = NULL;
}

void kw_watch_release(struct kw_pipeline *pipeline) {
    struct kw_link *link = detach(pipeline);
    if (link && !kw_link_is_closing(link)) kw_watch_set_return_link(link, true);
}

/* Assigns the link to the client. Later WATCH commands reuse it. */
static void attach(struct kw_pipeline *pipeline, int slot, struct kw_link *link) {
    struct kw_pipeline_cold *cold = pipeline->cold;
    KW_ASSERT(cold); /* allocated before WATCH was sent */
    if (cold->watch_slot < 0) cold->watch_lost = false;
    cold->watch_slot = slot;
    cold->watch_link = link;
    link->owner = &watch_owner;
    link->owner_ref = pipeline;
}

void kw_watch_narrow(struct kw_pipeline *pipeline) {
    struct kw_pipeline_cold *cold = pipeline->cold;
    int slot;
    struct kw_link *link = kw_watch_set_take_link(cold->watch_set, &slot);
    if (!link) return;
    cold->watched_may_exist = !kw_watch_set_append_names(cold->watch_set, &cold->watched);
    kw_watch_set_free(kw_watch_take_set(pipeline));
    attach(pipeline, slot, link);
}

void kw_watch_lose(struct kw_link *link) {
    KW_ASSERT(link->owner == &watch_owner);
    on_lost(link);
    link->owner = NULL;
}

void kw_watch_on_reply(struct kw_request *req, struct kw_link *link) {
    KW_ASSERT(link);
    struct kw_pipeline *pipeline = req->pipeline;
    bool ours = pipeline && kw_watch_link(pipeline) == link;
    if (kw_request_is_watched_exec(req)) {
        if (ours) detach(pipeline);
        /* After an error, the node may still be watching. */
        if (req->reply_type == '-') {
            kw_link_close(link, "no longer needed");
        } else {
            kw_link_pool_put_private(link);
        }
    } else if (pipeline && req->reply_type != '-') {
        attach(pipeline, req->plan.slot, link);
    } else if (!ours) {
        kw_watch_set_return_link(link, req->attempt.ok_is_rejection);
    } else if (!req->attempt.ok_is_rejection) {
        /* Rejected on a link that is already watching: the slot has migrated with the watched keys. */
        kw_link_close(link, "the watched slot migrated");
    }
}

void kw_watch_reply_nil(struct kw_worker *worker, struct kw_request *req) {
    const char *nil = req->plan.flags & KW_REQF_RESP3 ? "_\r\n" : "*-1\r\n";
    req->attempt.has_queue_error = false;
    req->attempt.has_not_run = true;
    kw_request_reply_text(worker, req, nil, strlen(nil));
}
