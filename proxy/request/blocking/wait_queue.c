/*
 * A worker has one queue for each name (see kw_blocking_name()), and so does the module while any proxy has sleepers.
 *
 *   ASLEEP -> ADMITTED -> AWAITING_TURN -> PASSED
 *              ^    |
 *              TAGGED
 *
 * A command normally has a KW.FIRST tag, and runs unless the module has such a queue. Otherwise, KW.QUEUE TURN goes in
 * front of it, and blocks the connection until the older clients have reached the node. A retry does not wait again.
 *
 * A worker joins the module's queue in the order of its own, admitted clients first. If they waited for their turn
 * after one of its sleepers, nothing would ever wake that sleeper. XREAD takes nothing from other clients, and needs no
 * order.
 *
 * A ticket also joins the queue of each key, where it wants no elements. That makes the module hold back trims.
 * It stays there after its turn, because the command may yet meet a lock and have to be sent again.
 */
#include "proxy/request/blocking/wait_queue.h"

#include <inttypes.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "base/table.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/blocking_order.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/rtt.h"

enum {
    ADMITTED_MIN = 16,      /* however short connections are; then also the most pops per worker and round trip */
    TURN_US = 250 * 1000,   /* a command may wait this long for its turn, because canceling it costs a connection */
    REJOIN_US = 500 * 1000, /* between signs of life to the module, and after it has rejected a ticket */
};

enum waiter_state { NEW, ASLEEP, ADMITTED, TAGGED, AWAITING_TURN, PASSED };

struct kw_waiter {
    TAILQ_ENTRY(kw_waiter) entry;
    struct queue *queue;    /* borrowed; NULL while it is NEW, or if its command cannot be queued */
    struct kw_request *req; /* borrowed; NULL if it has left during a lookup */
    enum waiter_state state;
    unsigned lookups; /* of `$`, in flight */
    bool is_blocked;  /* its TAGGED command has been seen to block, so the node keeps its position */
    bool has_joined;  /* queue->link holds its ticket */
    bool holds_trims; /* likewise in the queues of its keys */
    uint64_t ticket;
    uint64_t sent_us, turn_us; /* when it was last sent, and when it then got its turn, or 0 */
    uint64_t replied_us;       /* when a reply arrived that then had to be confirmed, or 0 */
    uint64_t overdue_us;       /* when it was first seen without a reply for KW_BLOCKED_US, or 0 */
};

struct queue {
    struct kw_table_node node;
    struct kw_worker *worker;
    TAILQ_HEAD(, kw_waiter) admitted, asleep; /* oldest first; there are sleepers only if ADMITTED_MIN are admitted */
    unsigned admitted_count;
    unsigned slot;
    bool is_ordered;
    bool is_contended;    /* the module has had this queue, so a tag would probably be rejected */
    struct kw_link *link; /* borrowed until on_link_lost(); holds the tickets; NULL: none */
    uint64_t join_us;     /* when to use that link or to open it next */
    uint64_t blocked_us;  /* when an admitted command was last seen to block */
    uint64_t alive_us;    /* when one was last seen on its node */
    uint64_t check_us;    /* when the check in progress began, or 0; see check_node() */
    uint64_t checked_us;  /* when the last completed one began */
    struct kw_str keys;   /* bulk strings from kw_blocking_popped_keys(); empty until a client sleeps */
    size_t key_count;
    char name[KW_BLOCKING_NAME_LEN];
};

static uint64_t now_us(const struct queue *queue) {
    return kw_worker_now_us(queue->worker);
}

static struct kw_waiter *waiter_of(const struct kw_request *req) {
    struct kw_waiter *waiter = req && req->pipeline ? req->pipeline->waiter : NULL;
    return waiter && waiter->req == req && waiter->queue ? waiter : NULL;
}

/* ---- Tickets */

static void on_link_lost(struct kw_link *link) {
    struct queue *queue = link->owner_ref;
    struct kw_waiter *waiter;
    queue->link = NULL;
    TAILQ_FOREACH(waiter, &queue->admitted, entry) waiter->has_joined = waiter->holds_trims = false;
    TAILQ_FOREACH(waiter, &queue->asleep, entry) waiter->has_joined = waiter->holds_trims = false;
}

static const struct kw_link_owner link_owner = {.lost = on_link_lost, .is_shared = true};

/*
 * Starts over after an error, because later tickets must not get ahead of this one. A link that is back in the pool
 * must close too. It may still hold tickets, which would block their queue whenever it joins one.
 */
static void on_queue_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text,
                           size_t len KW_UNUSED) {
    if (text[0] != '-') return;
    if (link->owner == &link_owner)
        kw_link_close(link, "the node rejected KW.QUEUE");
    else
        kw_link_pool_retire(link);
}

static int send_ticket(struct kw_link *link, uint64_t ticket, bool joins, int wanted, struct kw_arg name) {
    static const struct kw_reply_handler handler = {.reply = on_queue_reply};
    if (!joins)
        return kw_internal_request_send(link, &handler, "KW.QUEUE LEAVE %" PRIu64 " %.*s", ticket, KW_ARG(name));
    return kw_internal_request_send(link, &handler, "KW.QUEUE JOIN %" PRIu64 " %d %.*s", ticket, wanted, KW_ARG(name));
}

static void set_in_line(struct kw_waiter *waiter, bool joins) {
    struct queue *queue = waiter->queue;
    if (!queue->link || (!joins && !waiter->has_joined)) return;
    waiter->has_joined = joins;
    if (send_ticket(queue->link, waiter->ticket, joins, 1, (struct kw_arg){queue->name, sizeof(queue->name)}))
        kw_link_close(queue->link, "out of memory");
}

static void set_holds_trims(struct kw_waiter *waiter, bool joins) {
    struct queue *queue = waiter->queue;
    int error = 0;
    if (!queue->link || (!joins && !waiter->holds_trims)) return;
    waiter->holds_trims = joins;
    struct kw_resp_reader keys = kw_resp_reader_over(queue->keys.data, queue->keys.len);
    for (size_t i = 0; i < queue->key_count && !error; i++)
        error = send_ticket(queue->link, waiter->ticket, joins, 0, kw_resp_take_string(&keys));
    if (error) kw_link_close(queue->link, "out of memory");
}

static void set_joined(struct kw_waiter *waiter, bool joins) {
    set_in_line(waiter, joins);
    set_holds_trims(waiter, joins);
}

/* Joins for the sleepers from `first` on, or for all of them on a new link. Without a link, only the local order holds.
 */
static void join(struct queue *queue, struct kw_waiter *first) {
    struct kw_node *node = kw_worker_owner(queue->worker, queue->slot);
    struct kw_waiter *waiter;
    if (!queue->link) {
        if (!queue->is_ordered || !node || node->failed || node->module == KW_MODULE_ABSENT) return;
        if (now_us(queue) < queue->join_us || !(queue->link = kw_link_pool_get_private(node, 2))) return;
        queue->link->owner = &link_owner;
        queue->link->owner_ref = queue;
        queue->join_us = now_us(queue) + REJOIN_US;
        first = TAILQ_FIRST(&queue->asleep);
    }
    if (first == TAILQ_FIRST(&queue->asleep)) {
        TAILQ_FOREACH(waiter, &queue->admitted, entry) {
            if (!waiter->has_joined && waiter->state != PASSED && !waiter->is_blocked) set_joined(waiter, true);
        }
    }
    for (waiter = first; waiter; waiter = TAILQ_NEXT(waiter, entry)) set_joined(waiter, true);
}

bool kw_wait_queue_has_ticket(const struct kw_request *req) {
    const struct kw_waiter *waiter = waiter_of(req);
    return waiter && waiter->state == ADMITTED && waiter->has_joined;
}

/* ---- Entering and leaving */

static bool has_room(const struct queue *queue) {
    if (queue->admitted_count < ADMITTED_MIN) return true;
    struct kw_node *node = kw_worker_owner(queue->worker, queue->slot);
    return node && kw_link_pool_has_plenty(node);
}

/* Returns true if a parked client must sleep again. After a failover, the new node may have less room than the old. */
static bool is_surplus(const struct kw_waiter *waiter) {
    const struct queue *queue = waiter->queue;
    if (!queue || waiter->state == ASLEEP || queue->admitted_count <= ADMITTED_MIN) return false;
    const struct kw_node *node = kw_worker_owner(queue->worker, queue->slot);
    return !node || node->failed || !node->refusal.has_plenty;
}

static void add_admitted(struct queue *queue, struct kw_waiter *waiter) {
    TAILQ_INSERT_TAIL(&queue->admitted, waiter, entry);
    queue->admitted_count++;
    waiter->state = ADMITTED;
}

static struct queue *queue_of(struct kw_worker *worker, const struct kw_request *req) {
    char name[KW_BLOCKING_NAME_LEN];
    if (req->plan.slot < 0 || !kw_blocking_name(req, name)) return NULL;
    struct kw_table_node *node = kw_table_find(&worker->wait_queues.by_name, name, sizeof(name));
    if (node) return KW_CONTAINER_OF(node, struct queue, node);
    struct queue *queue = kw_malloc(sizeof(*queue));
    *queue = (struct queue){.worker = worker,
                            .slot = (unsigned)req->plan.slot,
                            .is_ordered = !kw_request_is_read(req),
                            .alive_us = kw_worker_now_us(worker)};
    TAILQ_INIT(&queue->admitted);
    TAILQ_INIT(&queue->asleep);
    memcpy(queue->name, name, sizeof(name));
    kw_table_add(&worker->wait_queues.by_name, &queue->node, queue->name, sizeof(name));
    return queue;
}

/* After a failed lookup, the command goes to the node by itself, where it gets the same error or redirect. */
static void on_lookup(struct kw_link *link KW_UNUSED, struct kw_request *lookup, const char *text, size_t len) {
    struct kw_waiter *waiter = lookup->internal.context;
    KW_ASSERT(waiter->lookups > 0);
    if (waiter->req && !kw_blocking_apply_lookup(waiter->req, lookup, text, len)) waiter->state = PASSED;
    if (--waiter->lookups > 0) return;
    if (waiter->req)
        kw_order_queue_retry_now(waiter->req->pipeline);
    else
        kw_free(waiter);
}

static void on_lookup_lost(struct kw_link *link, struct kw_request *lookup, bool sent KW_UNUSED) {
    on_lookup(link, lookup, "-", 1);
}

/* Returns true if an XREAD has no `$`. That must be replaced before it sleeps, which also changes its name. */
static bool has_ids(struct kw_worker *worker, struct kw_waiter *waiter) {
    static const struct kw_reply_handler handler = {.reply = on_lookup, .lost = on_lookup_lost};
    struct kw_node *node = kw_request_node(worker, waiter->req);
    struct kw_link *link = node && !node->failed ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    return link && !kw_blocking_send_lookups(link, waiter->req, &handler, waiter, &waiter->lookups) && !waiter->lookups;
}

static void enter(struct kw_worker *worker, struct kw_waiter *waiter) {
    struct kw_request *req = waiter->req;
    struct queue *queue = queue_of(worker, req);
    if (!queue) {
        waiter->state = PASSED;
    } else if (TAILQ_EMPTY(&queue->asleep) && has_room(queue)) {
        waiter->queue = queue;
        add_admitted(queue, waiter);
    } else {
        if (!req->blocking.until_us) kw_blocking_begin(worker, req);
        if (!queue->is_ordered && !has_ids(worker, waiter)) return;
        waiter->queue = queue;
        waiter->state = ASLEEP;
        if (!queue->key_count) queue->key_count = kw_blocking_popped_keys(req, &queue->keys);
        queue->is_contended = true;
        TAILQ_INSERT_TAIL(&queue->asleep, waiter, entry);
        kw_order_queue_set_asleep(req->pipeline, true);
        join(queue, waiter);
    }
}

bool kw_wait_queue_admit(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_PARKED && kw_request_is_blocking(req));
    struct kw_pipeline *pipeline = req->pipeline;
    struct kw_worker *worker = pipeline->worker;
    if (pipeline->waiter && is_surplus(pipeline->waiter)) {
        kw_wait_queue_leave(pipeline, req);
        if (req->blocking.place) kw_blocking_order_leave(req);
    }
    if (!pipeline->waiter) {
        if (!worker->wait_queues.last_ticket) worker->wait_queues.last_ticket = kw_random_u64() >> 2;
        pipeline->waiter = kw_malloc(sizeof(*pipeline->waiter));
        *pipeline->waiter = (struct kw_waiter){.req = req, .ticket = ++worker->wait_queues.last_ticket};
    }
    struct kw_waiter *waiter = pipeline->waiter;
    KW_ASSERT(waiter->req == req);
    if (waiter->state == NEW && !waiter->lookups) enter(worker, waiter);
    return waiter->state > ASLEEP && !waiter->lookups;
}

/* Returns true if a key of a sleeping request has moved. Any other keeps its position, instead of being replayed. */
static bool has_moved_key(struct kw_request *req) {
    struct kw_request_keys parsed;
    bool has_moved = false;
    if (!req->replay.is_outdated) return false;
    kw_request_keys_init(&parsed, req);
    for (unsigned i = 0; i < parsed.keys.count; i++)
        has_moved |= kw_namespace_is_outdated(parsed.argv[parsed.keys.pos[i]]);
    kw_request_keys_deinit(&parsed);
    if (!has_moved) req->replay.is_outdated = false;
    return has_moved;
}

/* Only the time without a usable node counts toward request-timeout. */
static uint64_t stranded_since_us(const struct kw_waiter *waiter) {
    return waiter->req->start_us > waiter->queue->alive_us ? waiter->req->start_us : waiter->queue->alive_us;
}

/* Returns false if there is no sleeper, or no room for one. */
static bool admit_next(struct queue *queue) {
    struct kw_waiter *next = TAILQ_FIRST(&queue->asleep);
    if (!next || !has_room(queue)) return false;
    KW_ASSERT(next->state == ASLEEP);
    next->req->blocking.has_blocked |= kw_wait_queue_is_blocked(next->req->pipeline);
    TAILQ_REMOVE(&queue->asleep, next, entry);
    add_admitted(queue, next);
    (void)has_moved_key(next->req);
    next->req->start_us = stranded_since_us(next);
    kw_order_queue_set_asleep(next->req->pipeline, false);
    return true;
}

static void free_queue(struct queue *queue) {
    if (queue->link) kw_link_pool_put_private(queue->link);
    kw_table_remove(&queue->worker->wait_queues.by_name, &queue->node);
    kw_str_deinit(&queue->keys);
    kw_free(queue);
}

void kw_wait_queue_leave(struct kw_pipeline *pipeline, const struct kw_request *req) {
    struct kw_waiter *waiter = pipeline->waiter;
    if (!waiter || waiter->req != req) return;
    struct queue *queue = waiter->queue;
    pipeline->waiter = NULL;
    waiter->req = NULL;
    if (queue) set_joined(waiter, false);
    if (queue && waiter->state == ASLEEP) {
        TAILQ_REMOVE(&queue->asleep, waiter, entry);
    } else if (queue) {
        if (req->state == KW_REQ_DONE && req->reply_type != '-') {
            queue->alive_us = now_us(queue);
            /* A command that does not block replies together with its turn. */
            uint64_t replied_us = waiter->replied_us ? waiter->replied_us : now_us(queue);
            if (waiter->turn_us && waiter->turn_us != replied_us && replied_us > queue->blocked_us)
                queue->blocked_us = replied_us;
        }
        TAILQ_REMOVE(&queue->admitted, waiter, entry);
        KW_ASSERT(queue->admitted_count > 0);
        queue->admitted_count--;
        if (!admit_next(queue) && queue->admitted_count == 0) free_queue(queue);
    }
    if (!waiter->lookups) kw_free(waiter);
}

/* ---- Sending */

static void pass(struct kw_waiter *waiter) {
    waiter->state = PASSED;
    set_in_line(waiter, false); /* its JOIN may have arrived after its turn */
}

static void on_turn(struct kw_link *link, struct kw_request *turn KW_UNUSED, const char *text, size_t len) {
    struct kw_waiter *waiter = waiter_of(kw_link_first_work(link));
    bool is_error = kw_starts_with(text, len, "-UNBLOCKED client unblocked");
    /* A primary that is demoted closes its blocked connections after this error. */
    link->marks.is_pop_canceled = kw_starts_with(text, len, "-UNBLOCKED force unblock");
    if (!waiter) return;
    struct kw_request *req = waiter->req;
    waiter->turn_us = now_us(waiter->queue);
    req->start_us += waiter->turn_us - req->attempt.sent_us;
    req->attempt.sent_us = waiter->turn_us;
    pass(waiter);
    (void)admit_next(waiter->queue); /* this paces the new connections */
    if (!is_error && (text[0] == '+' || text[0] == '-')) return;
    /* This CLIENT UNBLOCK was meant for the command, which has started now. */
    req->blocking.unblocked_silently = true;
    kw_unblock_link(link, is_error);
}

static const struct kw_reply_handler turn_handler = {.reply = on_turn};

bool kw_wait_queue_awaits_turn(const struct kw_link *link) {
    return link->head && link->head->plan.flags & KW_REQF_INTERNAL && link->head->internal.handler == &turn_handler;
}

int kw_wait_queue_prepare(struct kw_link *link, struct kw_request *req) {
    struct kw_waiter *waiter = waiter_of(req);
    if (!waiter) return 0;
    const struct queue *queue = waiter->queue;
    enum kw_module_state module = queue->is_ordered ? kw_key_locks_expected(link) : KW_MODULE_ABSENT;
    waiter->sent_us = now_us(queue);
    waiter->turn_us = waiter->replied_us = waiter->overdue_us = 0;
    waiter->is_blocked = false;
    if (waiter->state != ADMITTED || (module == KW_MODULE_ABSENT && !queue->is_contended)) {
        pass(waiter);
        return 0;
    }
    waiter->state = module >= KW_MODULE_LOADED && !queue->is_contended ? TAGGED : AWAITING_TURN;
    if (waiter->state == TAGGED) return 0;
    /* The reply still shows whether the command blocks. */
    if (module == KW_MODULE_ABSENT) return kw_internal_request_send(link, &turn_handler, "PING");
    /* A transaction must not mistake this wait for the connection's previous command. */
    if (kw_key_locks_clear_blocking(link)) return KW_ENOMEM;
    return kw_internal_request_send(link, &turn_handler, "KW.QUEUE TURN %" PRIu64 " %.*s", waiter->ticket,
                                    (int)sizeof(queue->name), queue->name);
}

int kw_wait_queue_send(struct kw_link *link, struct kw_request *req) {
    const struct kw_waiter *waiter = waiter_of(req);
    char tag[] = "$33\r\nKW.FIRST:........................\r\n";
    static_assert(KW_BLOCKING_NAME_LEN == 24, "the name replaces the dots");
    if (!waiter || waiter->state != TAGGED) return kw_link_request_send(link, req, NULL, 0);
    memcpy(strchr(tag, ':') + 1, waiter->queue->name, KW_BLOCKING_NAME_LEN);
    return kw_link_request_send_prefixed(link, req, NULL, 0, &(struct kw_arg){tag, sizeof(tag) - 1});
}

void kw_wait_queue_note_held(const struct kw_request *req) {
    struct kw_waiter *waiter = waiter_of(req);
    if (waiter && !waiter->replied_us) waiter->replied_us = now_us(waiter->queue);
}

bool kw_wait_queue_is_behind(struct kw_request *req, const char *text, size_t len) {
    struct kw_waiter *waiter = waiter_of(req);
    if (!waiter || waiter->state != TAGGED || !kw_starts_with(text, len, "-ERR unknown command 'KW.FIRST:"))
        return false;
    waiter->state = ADMITTED;
    waiter->queue->is_contended = true;
    return true;
}

/* ---- Timeouts and failures */

bool kw_wait_queue_is_blocked(const struct kw_pipeline *pipeline) {
    const struct kw_waiter *waiter = pipeline->waiter;
    return waiter && waiter->state == ASLEEP && waiter->queue->blocked_us >= waiter->req->start_us;
}

static void finish_check(struct queue *queue) {
    if (queue->check_us) queue->checked_us = queue->check_us;
    queue->check_us = 0;
}

/* Returns the queue that a reply to PING names, or NULL. */
static struct queue *echoed_queue(const struct kw_link *link, const char *text, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    struct kw_arg name = kw_resp_take_string(&reader);
    if (reader.failed) return NULL;
    struct kw_table_node *node = kw_table_find(&link->worker->wait_queues.by_name, name.data, name.len);
    return node ? KW_CONTAINER_OF(node, struct queue, node) : NULL;
}

static void ping(struct kw_link *link, const struct queue *queue, const struct kw_reply_handler *handler) {
    (void)kw_internal_request_send(link, handler, "PING %.*s", (int)sizeof(queue->name), queue->name);
}

static void on_second_ping(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    struct queue *queue = echoed_queue(link, text, len);
    if (queue) finish_check(queue);
}

static void on_first_ping(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    static const struct kw_reply_handler handler = {.reply = on_second_ping};
    const struct queue *queue = echoed_queue(link, text, len);
    if (queue) ping(link, queue, &handler);
}

/*
 * A command may be overdue because the node or this thread has stalled. After two round trips, the node has sent the
 * replies to all earlier commands that did not block. If it stays silent, the sleepers must still time out.
 */
static void check_node(struct queue *queue) {
    static const struct kw_reply_handler handler = {.reply = on_first_ping};
    if (queue->check_us) {
        if (now_us(queue) - queue->check_us >= kw_request_timeout_us(queue->worker) / 2) finish_check(queue);
        return;
    }
    struct kw_node *node = kw_worker_owner(queue->worker, queue->slot);
    struct kw_link *link = node ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    queue->check_us = now_us(queue);
    if (link) ping(link, queue, &handler);
}

static void tick_admitted(struct queue *queue, struct kw_waiter *waiter) {
    struct kw_request *req = waiter->req;
    uint64_t now = now_us(queue);
    if (req->state != KW_REQ_INFLIGHT || req->attempt.link->state != KW_LINK_READY) return;
    if (kw_rtt_probe_silence_us(req->attempt.link->node, now) < kw_request_timeout_us(queue->worker))
        queue->alive_us = now;
    if (!waiter->overdue_us && now - waiter->sent_us >= KW_BLOCKED_US) waiter->overdue_us = now;
    bool has_blocked = waiter->overdue_us && waiter->overdue_us <= queue->checked_us;
    if (has_blocked && queue->blocked_us < queue->checked_us) queue->blocked_us = queue->checked_us;
    if (has_blocked && waiter->state == TAGGED && queue->admitted_count > ADMITTED_MIN) {
        waiter->is_blocked = true;
        set_joined(waiter, false); /* later clients need not wait until it is served */
    }
    bool awaits_turn = kw_wait_queue_awaits_turn(req->attempt.link);
    if (awaits_turn && req->blocking.place) kw_blocking_order_leave(req);
    /* The node starts the command's timeout only at its turn. */
    bool is_delayed = awaits_turn || waiter->turn_us > waiter->sent_us + KW_BLOCKED_US;
    if (!is_delayed || now < req->blocking.until_us || now - waiter->sent_us < TURN_US) return;
    req->blocking.unblocked_silently = true;
    kw_unblock_link(req->attempt.link, false);
}

static void tick_sleeper(struct queue *queue, struct kw_waiter *waiter) {
    struct kw_request *req = waiter->req;
    struct kw_pipeline *pipeline = req->pipeline;
    if (req->state != KW_REQ_PARKED) return; /* it has been withdrawn */
    /* However short its timeout is, a client must not get a null during a backlog. */
    if (now_us(queue) >= req->blocking.until_us && kw_wait_queue_is_blocked(pipeline)) {
        const char *null = kw_request_resp(req) == 3 ? "_\r\n" : "*-1\r\n";
        kw_wait_queue_leave(pipeline, req);
        kw_request_reply_text(queue->worker, req, null, strlen(null));
        kw_reply_queue_complete_active(queue->worker, req);
    } else if (has_moved_key(req) ||
               now_us(queue) - stranded_since_us(waiter) >= kw_request_timeout_us(queue->worker)) {
        req->start_us = stranded_since_us(waiter);
        kw_wait_queue_leave(pipeline, req);
        kw_order_queue_set_asleep(pipeline, false); /* to be replayed or to expire, like any parked request */
    }
}

static void tick_queue(struct queue *queue) {
    struct kw_waiter *waiter, *next;
    struct kw_node *node = kw_worker_owner(queue->worker, queue->slot);
    bool is_overdue = false, needs_check = false;
    TAILQ_FOREACH(waiter, &queue->admitted, entry) {
        tick_admitted(queue, waiter);
        is_overdue |= waiter->overdue_us != 0;
        needs_check |= waiter->state == TAGGED && !waiter->is_blocked && queue->admitted_count > ADMITTED_MIN;
    }
    for (waiter = TAILQ_FIRST(&queue->asleep); waiter; waiter = next) {
        next = TAILQ_NEXT(waiter, entry);
        needs_check |= waiter->req->start_us > queue->blocked_us;
        tick_sleeper(queue, waiter);
    }
    if (is_overdue && needs_check) check_node(queue);
    if (queue->link && queue->link->node != node) kw_link_close(queue->link, "no longer needed");
    for (int i = 0; i < ADMITTED_MIN && admit_next(queue);) i++;
    waiter = TAILQ_FIRST(&queue->asleep);
    if (waiter && node && !node->failed) kw_link_pool_recount(node);
    if (waiter && !queue->link) {
        join(queue, waiter);
    } else if (waiter && now_us(queue) >= queue->join_us) {
        queue->join_us = now_us(queue) + REJOIN_US;
        set_joined(waiter, true); /* the module skips the tickets of a silent proxy */
    }
}

void kw_wait_queue_tick(struct kw_worker *worker) {
    const struct kw_table *queues = &worker->wait_queues.by_name;
    if (queues->count == 0) return;
    for (struct kw_table_node *node = kw_table_next(queues, NULL); node; node = kw_table_next(queues, node))
        tick_queue(KW_CONTAINER_OF(node, struct queue, node));
    if (worker->links.dirty || worker->clients.dirty) kw_worker_wake(worker);
}
