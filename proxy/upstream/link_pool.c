/*
 * Manages a worker's pools of links to each node. An unreachable node is retried with exponential backoff, and its
 * requests wait until then.
 */
#include "proxy/upstream/link.h"

#include <string.h>

#include "base/alloc.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/long_scripts.h"

/*
 * The pool of private links is a stack without a size limit, so the links that the demand does not reach stay idle and
 * expire. Most expire well within the default request-timeout, because other workers may need their descriptors.
 */
enum {
    RECOUNT_US = 1000 * 1000,
    SURPLUS_IDLE_US = 3 * 1000 * 1000,
    SPARE_IDLE_US = 30 * 1000 * 1000,
    SPARE_LINKS = 32,
    SPARE_LINKS_TLS = 256, /* a new TLS link costs a handshake */
};

void kw_link_pool_close_node(struct kw_node *node, const char *why) {
    while (node->all) kw_link_close(node->all, why);
}

static bool may_connect(const struct kw_node *node) {
    return kw_worker_now_us(node->worker) >= node->connect_not_before_us;
}

/* Returns true if the credentials have changed since the link logged in. */
static bool is_outdated(const struct kw_link *link) {
    return link->credentials_version != kw_server_limits(link->worker->server)->credentials_version;
}

static struct kw_link *add_link(struct kw_node *node, enum kw_link_kind kind) {
    KW_ASSERT(kind < KW_LINK_SHARED_KINDS);
    unsigned count = node->link_count[kind];
    if (count >= KW_LINKS_MAX || !may_connect(node)) return NULL;
    struct kw_link *link = kw_link_open(node, kind, 0);
    node->links[kind][node->link_count[kind]++] = link;
    /* A client's next request may now use a different link than those in flight. */
    if (count > 0) node->worker->routes.seq++;
    return link;
}

static KW_NOINLINE struct kw_link *pick_among_several(struct kw_node *node, enum kw_link_kind kind,
                                                      uint64_t client_id) {
    struct kw_link **links = node->links[kind];
    if (node->link_count[kind] == 0) add_link(node, kind);
    unsigned count = node->link_count[kind];
    for (unsigned i = 0; i < count; i++) {
        struct kw_link *link = links[(client_id + i) % count];
        if (!link->paused && !link->held) return link;
    }
    /* Every link is waiting for a slow client or a long script, so open another. */
    struct kw_link *more = add_link(node, kind);
    if (more || count == 0) return more;
    /* No link can be added, so a paused one must resume for the other clients. */
    node->worker->links.recheck_paused = true;
    return links[client_id % count];
}

/*
 * The choice depends only on the client while routes.seq is unchanged. All of a client's requests for a node must share
 * one link to stay in order.
 */
KW_INLINE struct kw_link *kw_link_pool_pick(struct kw_node *node, enum kw_link_kind kind, uint64_t client_id) {
    struct kw_link *first = node->links[kind][0];
    if (KW_LIKELY(node->link_count[kind] == 1 && !first->paused && !first->held)) return first;
    return pick_among_several(node, kind, client_id);
}

/* Closes an extra link once it is idle. */
static void drop_surplus(struct kw_node *node, enum kw_link_kind kind) {
    unsigned count = node->link_count[kind];
    if (count <= 1) return;
    for (unsigned i = 0; i < count; i++) {
        if (node->links[kind][i]->paused || node->links[kind][i]->held) return; /* still needed */
    }
    struct kw_link *last = node->links[kind][count - 1];
    if (kw_link_is_idle(last) && kw_link_has_connected(last)) kw_link_close(last, "no longer needed");
}

static bool may_add_dedicated(struct kw_node *node) {
    return may_connect(node) && !kw_link_login_refusal(node, true) && kw_link_connect_has_spare_fd(node);
}

/* A link is never returned: once it is idle, any client can take it. */
struct kw_link *kw_link_pool_borrow(struct kw_node *node, enum kw_link_kind kind, const struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    struct kw_link *link, *idle = NULL;
    bool is_alone = pipeline->inflight == 1 && !req->order.prev && !req->order.next;
    if (is_alone && !kw_request_may_suspend(req)) {
        pipeline->borrows = false;
        return kw_link_pool_pick(node, kind, pipeline->id);
    }
    LIST_FOREACH(link, &node->lent[kind], pool_entry) {
        if (link->retiring) continue;
        if (!kw_link_is_idle(link) && link->borrower == pipeline->id) return link;
        if (kw_link_is_idle(link) && !idle) idle = link;
    }
    if (idle) {
        idle->borrower = pipeline->id;
        return idle;
    }
    if (!may_add_dedicated(node)) {
        kw_order_queue_close_fast_path(pipeline); /* only a pass keeps requests on different links in order */
        return kw_link_pool_pick(node, kind, pipeline->id);
    }
    link = kw_link_open(node, kind, pipeline->id);
    LIST_INSERT_HEAD(&node->lent[kind], link, pool_entry);
    return link;
}

bool kw_link_pool_has_plenty(struct kw_node *node) {
    if (node->failed || !node->refusal.has_plenty) return false;
    if (node->idle_private_count > 0) return true;
    /* Each login counts the node's connections, so the count is current unless logins are queued. */
    return TAILQ_EMPTY(&node->handshakes.waiting) &&
           kw_client_limit_has_plenty(&node->worker->server->client_limit, uv_backend_fd(&node->worker->loop));
}

static void on_recount(struct kw_link *link, struct kw_request *req, const char *head KW_UNUSED, size_t len KW_UNUSED) {
    char *info = kw_request_copy_reply(req);
    kw_link_login_note_room(link->node, info);
    kw_free(info);
}

void kw_link_pool_recount(struct kw_node *node) {
    static const struct kw_reply_handler handler = {.reply = on_recount, .keeps_reply = true};
    if (kw_worker_now_us(node->worker) - node->refusal.counted_us < RECOUNT_US) return;
    node->refusal.counted_us = kw_worker_now_us(node->worker);
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
    if (link) (void)kw_internal_request_send(link, &handler, "INFO clients");
}

struct kw_link *kw_link_pool_get_private(struct kw_node *node, int resp) {
    struct kw_link *link;
    while ((link = LIST_FIRST(&node->idle_private)) && is_outdated(link)) kw_link_close(link, "no longer needed");
    if (link) {
        kw_link_list_remove_idle(link);
        kw_link_open_resend_setup(link); /* it would otherwise wait behind a blocking command */
        if (kw_link_is_closing(link)) return NULL;
    } else if (may_add_dedicated(node)) {
        link = kw_link_open(node, KW_LINK_PRIVATE, 0);
    }
    if (link && link->resp != resp && kw_link_set_protocol(link, resp)) {
        kw_link_close(link, "out of memory");
        return NULL;
    }
    return link;
}

static struct kw_link *new_owned(struct kw_node *node, enum kw_link_kind kind, const struct kw_link_owner *owner,
                                 void *owner_ref) {
    if (!may_connect(node)) return NULL;
    struct kw_link *link = kw_link_open(node, kind, 0);
    link->owner = owner;
    link->owner_ref = owner_ref;
    return link;
}

struct kw_link *kw_link_pool_new_owned(struct kw_node *node, const struct kw_link_owner *owner, void *owner_ref) {
    return new_owned(node, KW_LINK_PRIVATE, owner, owner_ref);
}

struct kw_link *kw_link_pool_new_push(struct kw_node *node, const struct kw_link_owner *owner, void *owner_ref) {
    return new_owned(node, KW_LINK_PUSH, owner, owner_ref);
}

/* Returns true if a client's reply is outstanding. Internal requests (UNWATCH, HELLO) do not count. */
static bool is_used(const struct kw_link *link) {
    const struct kw_request *req = link->head;
    while (req && req->plan.flags & KW_REQF_INTERNAL) req = req->attempt.link_next;
    return req != NULL;
}

void kw_link_pool_put_private(struct kw_link *link) {
    struct kw_node *node = link->node;
    if (kw_link_is_closing(link) || !node) return;
    KW_ASSERT(link->kind == KW_LINK_PRIVATE);
    link->owner = NULL;
    link->owner_ref = NULL;
    kw_link_batch_on_reply(link);
    if (is_used(link)) {
        kw_link_close(link, "no longer needed");
        return;
    }
    KW_ASSERT(!link->idle_since_us);
    link->idle_since_us = kw_worker_now_us(link->worker);
    LIST_INSERT_HEAD(&node->idle_private, link, pool_entry);
    node->idle_private_count++;
}

void kw_link_pool_retire(struct kw_link *link) {
    link->retiring = true;
    if (kw_link_is_idle(link)) kw_link_close(link, "no longer needed");
}

/* Returns NULL if the link stays open. */
static const char *reason_to_close(const struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    bool is_surplus = link->borrower
                          ? link != LIST_FIRST(&link->node->lent[link->kind])
                          : link->node->idle_private_count > (link->stream.tls ? SPARE_LINKS_TLS : SPARE_LINKS);
    uint64_t since_us = link->borrower && kw_link_is_idle(link) ? link->last_read_us : link->idle_since_us;
    if (since_us && now_us - since_us > (is_surplus ? SURPLUS_IDLE_US : SPARE_IDLE_US)) return "idle";
    if (link->retiring && kw_link_is_idle(link)) return "no longer needed";
    if (link->kind != KW_LINK_PRIVATE || !link->streaming) return NULL;
    /* During an upload, the node must reply to the probe and then keep reading. */
    bool is_silent =
        link->head && link->head->plan.flags & KW_REQF_INTERNAL && now_us - link->head->attempt.sent_us > timeout_us;
    bool is_stuck = link->blocked_since_us && now_us - link->blocked_since_us > timeout_us;
    return is_silent || is_stuck ? "the node stopped reading" : NULL;
}

static void tick_link(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    if (!kw_link_has_connected(link)) {
        /* A queued link waits for its turn. With TLS, the node must keep completing handshakes. */
        bool may_wait = link->state == KW_LINK_QUEUED &&
                        (!kw_tls_enabled_for(KW_TLS_NODES) || now_us < link->node->handshakes.grace_until_us);
        if (now_us >= link->connect_deadline_us && !may_wait) kw_link_close(link, "connect timed out");
        return;
    }
    if (link->state == KW_LINK_LOGGING_IN) kw_link_login_tick(link);
    if (kw_link_is_closing(link)) return;
    if (link->kind < KW_LINK_SHARED_KINDS && !link->retiring && is_outdated(link)) {
        kw_link_list_remove_shared(link);
        link->retiring = true;
        add_link(link->node, link->kind); /* immediately, to update the restricted user's password on the node */
    }
    const char *why = reason_to_close(link, now_us, timeout_us);
    if (why) {
        kw_link_close(link, why);
        return;
    }
    kw_long_scripts_check_link(link, now_us);
    kw_marks_tick(link);
    kw_link_open_resend_setup(link);
    if (!kw_link_is_closing(link)) kw_node_history_tick(link);
    kw_link_seals_tick(link, now_us, timeout_us);
    if (link->head) kw_link_wake(link); /* a blocking command can be part of a pipeline too */
    if (link->head) kw_link_user.tick(link, now_us, timeout_us);
}

void kw_link_pool_tick(struct kw_worker *worker) {
    uint64_t now_us = kw_worker_now_us(worker);
    uint64_t timeout_us = kw_request_timeout_us(worker);
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        struct kw_link *next;
        for (struct kw_link *link = node->all; link; link = next) {
            next = link->next;
            tick_link(link, now_us, timeout_us);
        }
        for (int kind = 0; kind < KW_LINK_SHARED_KINDS; kind++) drop_surplus(node, (enum kw_link_kind)kind);
        kw_replica_watch_tick(node);
        kw_node_errors_tick(node);
    }
}

void kw_link_pool_recheck_paused(struct kw_worker *worker) {
    worker->links.recheck_paused = false;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        for (struct kw_link *link = node->all; link; link = link->next) {
            if (link->paused) kw_link_check_pause(link);
        }
    }
}

void kw_link_pool_close_all(struct kw_worker *worker) {
    worker->routes.leaving = NULL;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        kw_link_pool_close_node(node, "shutting down");
        node->in_topology = false;
    }
}

/* Such a node would reply -BUSY, and 'script-kill-after' would mistake a new link's login for progress. */
static bool runs_long_script(const struct kw_node *node) {
    for (const struct kw_link *link = node->all; link; link = link->next) {
        if (link->held) return true;
    }
    return false;
}

struct kw_link *kw_link_pool_pick_for_sweep(struct kw_node *node, uint64_t stalled_us) {
    if (!node->serves_slots || node->failed || runs_long_script(node)) return NULL;
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
    if (!link || !kw_key_locks_enforced(&link->locks)) return NULL;
    return link->head && kw_link_stalled_us(link, kw_worker_now_us(node->worker)) > stalled_us ? NULL : link;
}
