/*
 * Detects hot reads, collects their members, and copies one reply to all of them.
 *
 * When the sampler flags a frequent key, and another client has the same command in flight, that command becomes a hot
 * read. Clients that send it from then on become members. At the end of a loop iteration, one internal request is sent
 * for the members, unless the previous one is still in flight.
 *
 * Only a successful reply is shared. An error, a lost link, a slow node or a very large reply cancels the hot read, and
 * its members take the normal path, which handles redirects, locks, timeouts and streaming. Repeating a read is safe.
 */
#include "proxy/request/send/coalesce.h"

#include "base/alloc.h"
#include "proxy/core/server.h"
#include "proxy/request/durable/level.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/route/route.h"
#include "proxy/request/send/send.h"
#include "proxy/request/watch/watch.h"
#include "proxy/upstream/link.h"

enum {
    FRAME_BYTES_MAX = 1024,
    REPLY_BYTES_MAX = 1024 * 1024, /* a shared reply is buffered completely */
    READS_MAX = UINT8_MAX,         /* per worker; the filter's counters cannot overflow */
    SEARCHES_PER_TICK = 32,
    SEARCH_DEPTH = 64, /* requests per link */
    /* A hot read is dropped unless it saves SAVED_MIN node requests for every REVIEW_JOINS members. */
    REVIEW_JOINS = 128,
    SAVED_MIN = 8,
    IDLE_US = 10 * 1000 * 1000,
};

void kw_coalesce_init(struct kw_worker *worker) {
    worker->coalescer = kw_calloc(1, sizeof(*worker->coalescer));
}

/* ---- The table */

static size_t read_count(const struct kw_coalescer *coalescer) {
    return coalescer->reads[0].count + coalescer->reads[1].count;
}

static struct kw_hot_read *add_read(struct kw_worker *worker, const struct kw_request *req, const char *bytes,
                                    size_t len) {
    KW_ASSERT(read_count(worker->coalescer) < READS_MAX);
    struct kw_hot_read *read = kw_calloc(1, sizeof(*read) + len);
    memcpy(read->frame, bytes, len);
    read->slot = req->plan.slot;
    read->resp3 = req->plan.flags & KW_REQF_RESP3;
    kw_table_add(&worker->coalescer->reads[read->resp3], &read->node, read->frame, len);
    (*kw_coalesce_filter(worker->coalescer, read->slot, bytes, len))++;
    worker->hot_keys.signals |= KW_HOT_COALESCING;
    return read;
}

/* The read must have no members and no request in flight, and must not be in the ready list. */
static void remove_read(struct kw_worker *worker, struct kw_hot_read *read) {
    KW_ASSERT(!read->shared);
    kw_table_remove(&worker->coalescer->reads[read->resp3], &read->node);
    (*kw_coalesce_filter(worker->coalescer, read->slot, read->frame, read->node.len))--;
    if (read_count(worker->coalescer) == 0) worker->hot_keys.signals &= (uint8_t)~KW_HOT_COALESCING;
    kw_free((void *)read->members);
    kw_free(read);
}

/* Calls `visit` for each hot read, which it may remove. */
static void each_read(struct kw_worker *worker, void (*visit)(struct kw_worker *worker, struct kw_hot_read *read)) {
    for (size_t i = 0; i < KW_ARRAY_LEN(worker->coalescer->reads); i++) {
        const struct kw_table *table = &worker->coalescer->reads[i];
        struct kw_table_node *next;
        for (struct kw_table_node *node = kw_table_next(table, NULL); node; node = next) {
            next = kw_table_next(table, node);
            visit(worker, KW_CONTAINER_OF(node, struct kw_hot_read, node));
        }
    }
}

void kw_coalesce_deinit(struct kw_worker *worker) {
    each_read(worker, remove_read);
    for (size_t i = 0; i < KW_ARRAY_LEN(worker->coalescer->reads); i++) kw_table_deinit(&worker->coalescer->reads[i]);
    kw_free(worker->coalescer);
}

/* ---- Detection */

/* Returns true if every client may get the same reply. Modules do not reliably declare their random commands. */
static bool is_deterministic(const struct kw_command *cmd) {
    if (cmd->origin == KW_COMMAND_LEARNED || cmd->traits & KW_TRAIT_SCRIPT_WRAP) return false;
    for (unsigned i = 0; i < cmd->tip_count; i++) {
        if (strcmp(cmd->tips[i], "nondeterministic_output") == 0) return false;
    }
    return true;
}

/* Returns true if a client has this frame in flight on a link of this kind, as its only request. */
static bool is_in_flight(const struct kw_node *node, enum kw_link_kind kind, int slot, const char *bytes, size_t len) {
    for (unsigned i = 0; i < node->link_count[kind]; i++) {
        const struct kw_request *other = node->links[kind][i]->head;
        for (unsigned depth = 0; other && depth < SEARCH_DEPTH; other = other->attempt.link_next, depth++) {
            if (other->plan.slot != slot || !other->pipeline) continue;
            if (other->pipeline->inflight > 1) break; /* a pipeline is using this slot, probably for many requests */
            if (other->frame.len == len && memcmp(kw_frame_chunk(&other->frame).data, bytes, len) == 0) return true;
        }
    }
    return false;
}

/* Returns true if coalescing would have saved this request. */
static bool has_duplicate(struct kw_worker *worker, const struct kw_request *req, const char *bytes, size_t len) {
    const struct kw_node *primary = kw_worker_owner(worker, (unsigned)req->plan.slot);
    bool resp3 = req->plan.flags & KW_REQF_RESP3;
    if (!primary) return false;
    bool found = is_in_flight(primary, resp3 ? KW_LINK_SHARED3 : KW_LINK_SHARED, req->plan.slot, bytes, len);
    for (unsigned i = 0; !found && i < primary->replica_count; i++) {
        found =
            is_in_flight(primary->replicas[i], resp3 ? KW_LINK_REPLICA3 : KW_LINK_REPLICA, req->plan.slot, bytes, len);
    }
    return found;
}

static bool is_hot(struct kw_worker *worker, const struct kw_request *req, const char *bytes, size_t len) {
    struct kw_coalescer *coalescer = worker->coalescer;
    if (coalescer->searches >= SEARCHES_PER_TICK || read_count(coalescer) >= READS_MAX) return false;
    if (req->pipeline->reply_avg > REPLY_BYTES_MAX || kw_routing_is_open(&worker->routes, req->plan.slot)) return false;
    coalescer->searches++;
    return is_deterministic(req->plan.cmd) && has_duplicate(worker, req, bytes, len);
}

/* ---- Members */

/* Returns true for a plain read with keys. Any other flag means that the request needs special handling. */
static bool is_plain_read(const struct kw_request *req, size_t len) {
    uint32_t harmless = KW_REQF_RESP3 | KW_REQF_MULTIKEY;
    /* The shared request takes the route of its oldest member, which must not lead a strict one to a replica. */
    if (kw_server_limits(req->pipeline->worker->server)->read_from == KW_READ_PRIMARY) harmless |= KW_REQF_STRICT;
    return (req->plan.flags & ~harmless) == KW_REQF_READONLY && req->plan.slot >= 0 && len <= FRAME_BYTES_MAX;
}

/* Returns true if the client's reads depend on the state of its connection, or are part of a transaction. */
static bool has_state(const struct kw_pipeline *pipeline) {
    return pipeline->tracking || pipeline->no_touch ||
           (pipeline->cold && (pipeline->cold->capture || kw_watch_is_open(pipeline)));
}

static void schedule(struct kw_worker *worker, struct kw_hot_read *read) {
    if (read->ready) return;
    read->ready = true;
    read->ready_next = worker->coalescer->ready;
    worker->coalescer->ready = read;
}

static void add_member(struct kw_hot_read *read, struct kw_request *req) {
    if (read->count == read->capacity) {
        read->capacity = read->capacity ? read->capacity * 2 : 16;
        read->members =
            (struct kw_request **)kw_realloc((void *)read->members, read->capacity * sizeof(struct kw_request *));
    }
    req->coalesced = (struct kw_request_coalesced){read, read->count};
    read->members[read->count++] = req;
}

KW_NOINLINE bool kw_coalesce_join(struct kw_request *req, const char *bytes, size_t len) {
    KW_ASSERT(req->pipeline->queue_head == req);
    struct kw_worker *worker = req->pipeline->worker;
    bool sampled = worker->hot_keys.signals & KW_HOT_SAMPLED;
    worker->hot_keys.signals &= (uint8_t)~KW_HOT_SAMPLED;
    if (!kw_server_limits(worker->server)->coalesce_reads || !is_plain_read(req, len) || has_state(req->pipeline))
        return false;
    const struct kw_table *table = &worker->coalescer->reads[!!(req->plan.flags & KW_REQF_RESP3)];
    bool known = *kw_coalesce_filter(worker->coalescer, req->plan.slot, bytes, len);
    struct kw_table_node *node = known ? kw_table_find(table, bytes, len) : NULL;
    struct kw_hot_read *read = node ? KW_CONTAINER_OF(node, struct kw_hot_read, node) : NULL;
    if (!read && sampled && is_hot(worker, req, bytes, len)) read = add_read(worker, req, bytes, len);
    if (!read || read->canceled || kw_request_copy_frame(worker, req, bytes, len)) return false;
    kw_request_set_state(req, KW_REQ_COALESCED);
    add_member(read, req);
    read->joined++;
    read->used_us = req->start_us;
    if (!read->shared) schedule(worker, read);
    return true;
}

void kw_coalesce_leave(struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_COALESCED);
    struct kw_hot_read *read = req->coalesced.read;
    KW_ASSERT(read->members[req->coalesced.index] == req);
    read->members[req->coalesced.index] = NULL;
    while (read->count > read->sent && !read->members[read->count - 1]) read->count--;
}

void kw_coalesce_send_alone(struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    kw_coalesce_leave(req);
    kw_request_send(pipeline, req, NULL, 0); /* may free `req` */
    /* It may time out before earlier requests on its link; see can_stop_scan() in expiry.c. */
    const struct kw_request *sent = pipeline->order.head;
    if (sent && sent->state == KW_REQ_INFLIGHT) sent->attempt.link->repeated++;
}

/* Removes the first `count` members, and the gaps between the others. */
static void drop_members(struct kw_hot_read *read, uint32_t count) {
    uint32_t end = read->count;
    read->count = read->sent = 0;
    for (uint32_t i = count; i < end; i++) {
        if (read->members[i]) add_member(read, read->members[i]);
    }
}

/* ---- The shared request */

/* Stops coalescing. The members are dispatched later, because a link may be in the middle of closing now. */
static void cancel(struct kw_worker *worker, struct kw_hot_read *read) {
    if (read->shared) read->shared->internal.context = NULL;
    read->shared = NULL;
    read->canceled = true;
    schedule(worker, read);
}

/* Completes a member with references to the shared reply, so that memory does not grow with the number of members. */
static void deliver(struct kw_worker *worker, struct kw_request *req, const struct kw_request *shared) {
    int err = 0;
    for (const struct kw_seg *seg = shared->reply.head; seg && !err; seg = seg->next) {
        err = kw_outq_ref_try(&req->reply, worker->pool, seg->chunk, seg->off, seg->len);
    }
    req->pipeline->held_bytes += req->reply.bytes;
    req->reply_type = shared->reply_type;
    req->attempt.sent_us = shared->attempt.sent_us;
    if (err) kw_request_reply_error(worker, req, "ERR out of memory");
    kw_reply_queue_complete(worker, req);
}

static void deliver_all(struct kw_link *link, struct kw_request *shared, const char *text KW_UNUSED,
                        size_t len KW_UNUSED) {
    struct kw_worker *worker = link->worker;
    struct kw_hot_read *read = shared->internal.context;
    if (!read) return;
    uint32_t served = 0;
    for (uint32_t i = 0; i < read->sent; i++) {
        if (!read->members[i]) continue;
        deliver(worker, read->members[i], shared);
        served++;
    }
    if (served > 1) worker->stats.coalesced += served - 1;
    read->saved += (int32_t)served - 1;
    read->shared = NULL;
    drop_members(read, read->sent);
    if (read->count > 0) schedule(worker, read);
}

static void on_lost(struct kw_link *link, struct kw_request *shared, bool sent KW_UNUSED) {
    if (shared->internal.context) cancel(link->worker, shared->internal.context);
}

/* The waiter takes the place of the shared request, with its reply. */
static void await_seal(struct kw_link *link, struct kw_hot_read *read, struct kw_request *shared) {
    static const struct kw_reply_handler handler = {.reply = deliver_all, .lost = on_lost};
    read->shared =
        kw_link_seals_await(link, shared->attempt.read, (struct kw_durability){.is_auto = true}, &handler, read);
    read->shared->reply_type = shared->reply_type;
    read->shared->attempt.sent_us = shared->attempt.sent_us;
    kw_outq_splice(&read->shared->reply, &shared->reply);
}

static void on_reply(struct kw_link *link, struct kw_request *shared, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    struct kw_hot_read *read = shared->internal.context;
    kw_key_locks_note_rejection(link, text, len);
    if (!read) return;
    KW_ASSERT(read->shared == shared);
    read->oversized = shared->reply.bytes > REPLY_BYTES_MAX;
    if (read->oversized || shared->reply_type == '-') {
        cancel(worker, read);
        return;
    }
    kw_histogram_observe(&link->node->times, kw_worker_now_us(worker) - shared->attempt.sent_us);
    if (shared->attempt.read)
        await_seal(link, read, shared);
    else
        deliver_all(link, shared, text, len);
}

static bool needs_check(const struct kw_link *link, const struct kw_hot_read *read) {
    for (uint32_t i = 0; i < read->count; i++) {
        if (kw_durability_is_set(kw_durable_required(link->worker, read->members[i])))
            return kw_link_batch_has_seals(link, (struct kw_durability){0});
    }
    return false;
}

/* Queues one request for all current members, of which there is at least one. Returns false if that is impossible. */
static bool send_shared(struct kw_worker *worker, struct kw_hot_read *read) {
    static const struct kw_reply_handler handler = {
        .reply = on_reply, .lost = on_lost, .keeps_reply = true, .kept_bytes_max = REPLY_BYTES_MAX};
    KW_ASSERT(!read->shared && read->count > 0);
    const struct kw_node *owner = kw_worker_owner(worker, (unsigned)read->slot);
    if (!owner || owner->busy.since_us) return false;
    drop_members(read, 0);
    const struct kw_request *oldest = read->members[0];
    struct kw_link *link = kw_route_link(worker, oldest, NULL);
    if (!link || (link->touch && kw_link_set_no_touch(link, false)) ||
        kw_link_send_internal(link, &handler, read->frame, read->node.len))
        return false;
    read->shared = link->tail;
    read->shared->internal.context = read;
    if (needs_check(link, read)) {
        uint32_t scope = kw_link_batch_scope(oldest, (struct kw_arg){read->frame, read->node.len});
        read->shared->attempt.read = kw_link_batch_add_read(link, scope);
    }
    read->sent = read->count;
    read->owner = owner;
    read->oldest_us = oldest->start_us;
    return true;
}

/* Returns false if the recent members mostly had no company, so that they only waited longer. */
static bool pays_off(struct kw_hot_read *read) {
    if (read->joined < REVIEW_JOINS) return true;
    bool enough = read->saved >= SAVED_MIN || read->count > SAVED_MIN;
    read->joined = 0;
    read->saved = 0;
    return enough;
}

void kw_coalesce_flush(struct kw_worker *worker) {
    struct kw_hot_read *read;
    while ((read = worker->coalescer->ready)) {
        worker->coalescer->ready = read->ready_next;
        read->ready = false;
        if (!read->canceled && pays_off(read) && (read->count == 0 || send_shared(worker, read))) continue;
        for (uint32_t i = 0; i < read->count; i++) {
            if (read->members[i]) kw_coalesce_send_alone(read->members[i]);
        }
        read->count = read->sent = 0;
        if (!read->oversized) remove_read(worker, read);
    }
}

static void tick_read(struct kw_worker *worker, struct kw_hot_read *read) {
    uint64_t now_us = kw_worker_now_us(worker);
    if (read->shared) {
        /* Members have no timeout of their own, and must not wait for a node that has lost their slot. */
        bool slow = now_us - read->oldest_us >= kw_request_timeout_us(worker) / 2;
        if (slow || read->owner != kw_worker_owner(worker, (unsigned)read->slot)) cancel(worker, read);
    } else if (!read->ready && now_us - read->used_us >= IDLE_US) {
        remove_read(worker, read);
    }
}

void kw_coalesce_tick(struct kw_worker *worker) {
    worker->coalescer->searches = 0;
    each_read(worker, tick_read);
    if (!kw_coalesce_has_work(worker)) return;
    kw_coalesce_flush(worker);
    kw_worker_wake(worker);
}
