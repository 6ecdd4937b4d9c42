/*
 * State machine for blocking pops and XREAD across slots. Node replies only change a waiter's state, and
 * kw_txn_waits_drive() acts on it at the end of the loop iteration. An unreachable shard causes a TIMEOUT error.
 *
 *   ASLEEP -> CHECKING -> CHECKED -> ASLEEP             no key exists, or another client is first
 *                                \-> POPPING -> done    or ASLEEP, if another client was faster
 */
#include "proxy/txn/blocking_wait.h"

#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "cluster/slot.h"
#include "cluster/txn/streams.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/abandoned.h"
#include "proxy/request/blocking.h"
#include "proxy/request/visit.h"
#include "proxy/txn/engine_internal.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/upstream.h"
#include "raft/client/meta_frame.h"

enum {
    POLL_US = 1000,               /* between checks while a node is unavailable, or another client is first */
    STALL_US = 100 * 1000,        /* a waiter that makes no progress for this long can be overtaken */
    RECHECK_US = 5 * 1000 * 1000, /* in case a tracking connection has died silently */
    IDLE_US = 10 * 1000 * 1000,   /* until unused tracking connections are closed */
};

/* A waiter's position in the module's queue for one key. */
struct position {
    uint64_t tracker_id; /* the connection that holds the ticket; 0 if it has not joined */
    size_t ahead;        /* the number of clients ahead of it */
    uint64_t since_us;   /* start of the time with elements and `ahead` unchanged; 0 if the key is empty */
};

struct wait {
    TAILQ_ENTRY(wait) entry; /* in arrival order */
    struct kw_txn_engine *engine;
    struct kw_request *client;
    struct kw_txn_wait_spec spec; /* points into `args` */
    struct kw_args args;          /* the keys, then the remaining arguments */
    enum { ASLEEP, CHECKING, CHECKED, POPPING } state;
    uint64_t ticket;
    struct position *positions; /* owned; one per key. NULL until the client has found nothing to pop */
    uint64_t check_us;          /* when a sleeping waiter checks its keys again */
    uint64_t unknown_since_us;  /* 0 if the last check got all its replies */
    unsigned pending;           /* queries in flight */
    bool changed;               /* a key has changed since the check began */
    bool unknown;               /* a node did not report whether a key exists */
    bool tried;                 /* it has found nothing at least once, so it may time out */
    bool unblocked;             /* fails with the CLIENT UNBLOCK error */
    size_t first;               /* index of the first existing key, or spec.source_count if there is none */
};

enum query_kind { QUERY_EXISTS, QUERY_STREAM, QUERY_POSITION };

struct query {
    struct kw_internal_call call;
    struct wait *wait;
    size_t key;
    enum query_kind kind;
};

/* A connection with CLIENT TRACKING, on which a node reports changed keys. */
struct tracker {
    LIST_ENTRY(tracker) entry;
    uint64_t id;
    struct kw_txn_engine *engine;
    struct kw_node *node;
    struct kw_link *link; /* borrowed until on_lost() */
};

struct kw_txn_waits {
    TAILQ_HEAD(, wait) queue;
    LIST_HEAD(, tracker) trackers; /* owned */
    uint64_t used_us;
    uint64_t last_id; /* for tickets and trackers */
};

/* ---- change notifications */

static bool waits_for_key(const struct wait *wait, const struct kw_arg *key) {
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        const struct kw_arg *candidate = &wait->spec.keys[i];
        if (candidate->len == key->len && memcmp(candidate->data, key->data, key->len) == 0) return true;
    }
    return false;
}

static void schedule_check(struct wait *wait) {
    wait->changed = true;
    wait->check_us = 0;
    wait->engine->waits_due = true;
}

/* Wakes the oldest waiter for a key, which wakes the next one when it finishes. All stream readers wake up. */
static void wake(struct wait *wait, const struct kw_arg *key) {
    for (; wait; wait = TAILQ_NEXT(wait, entry)) {
        if (!waits_for_key(wait, key)) continue;
        schedule_check(wait);
        if (!wait->spec.streams) return;
    }
}

static void wake_all(struct kw_txn_engine *engine) {
    for (struct wait *wait = TAILQ_FIRST(&engine->waits->queue); wait; wait = TAILQ_NEXT(wait, entry))
        schedule_check(wait);
}

/* Handles an invalidation message, which has an array of keys, or null after FLUSHALL. */
static void on_pushed(struct kw_link *link, struct kw_outq *frame) {
    static const char head[] = ">2\r\n$10\r\ninvalidate\r\n";
    struct tracker *tracker = link->owner_ref;
    size_t len = frame->bytes;
    char *text = kw_malloc(len + 1);
    len = kw_outq_peek(frame, text, len);
    if (len > sizeof(head) && memcmp(text, head, sizeof(head) - 1) == 0) {
        struct kw_resp_reader keys = kw_resp_reader_over(text + sizeof(head) - 1, len - (sizeof(head) - 1));
        for (size_t left = kw_resp_take_array(&keys); left > 0; left--) {
            struct kw_arg key = kw_resp_take_string(&keys);
            wake(TAILQ_FIRST(&tracker->engine->waits->queue), &key);
        }
        if (keys.failed) wake_all(tracker->engine);
    }
    kw_free(text);
}

static void on_lost(struct kw_link *link) {
    struct tracker *tracker = link->owner_ref;
    LIST_REMOVE(tracker, entry);
    wake_all(tracker->engine);
    kw_free(tracker);
}

static const struct kw_link_owner owner = {.pushed = on_pushed, .lost = on_lost};

/* Returns the tracker for the node that owns the key, or NULL if the node is unreachable. */
static struct tracker *tracker_of(struct kw_txn_engine *engine, const struct kw_arg *key) {
    struct kw_node *node = kw_worker_owner(engine->worker, kw_slot_of_key(key->data, key->len));
    if (!node || node->failed) return NULL;
    struct tracker *tracker = LIST_FIRST(&engine->waits->trackers);
    while (tracker && tracker->node != node) tracker = LIST_NEXT(tracker, entry);
    if (tracker) return tracker;
    struct kw_link *link = kw_link_get_private(node, 3);
    if (!link) return NULL;
    tracker = kw_malloc(sizeof(*tracker));
    *tracker = (struct tracker){.id = ++engine->waits->last_id, .engine = engine, .node = node, .link = link};
    LIST_INSERT_HEAD(&engine->waits->trackers, tracker, entry);
    link->owner = &owner;
    link->owner_ref = tracker;
    if (kw_link_send_command(link, &kw_setup_reply, "CLIENT TRACKING on") == 0) return tracker;
    kw_link_close(link, "out of memory");
    return NULL;
}

/* ---- the module's wait queues, which order the clients of different workers and proxies */

static void append_queue_command(const struct wait *wait, const char *action, size_t key, struct kw_str *frame) {
    kw_resp_command(frame, "KW.QUEUE %s %llu %.*s", action, (unsigned long long)wait->ticket,
                    KW_ARG(wait->spec.keys[key]));
}

static void leave_queue(struct wait *wait, size_t key) {
    struct tracker *tracker = LIST_FIRST(&wait->engine->waits->trackers);
    while (tracker && tracker->id != wait->positions[key].tracker_id) tracker = LIST_NEXT(tracker, entry);
    wait->positions[key] = (struct position){0};
    if (!tracker) return; /* the ticket was released with its connection */
    struct kw_str frame = {0};
    append_queue_command(wait, "LEAVE", key, &frame);
    if (kw_link_send_internal(tracker->link, NULL, frame.data, frame.len) != 0)
        kw_link_close(tracker->link, "out of memory");
    kw_str_deinit(&frame);
}

/*
 * Called when a client has found nothing to pop. Its next check joins the queues. A client that finds an element on
 * arrival never joins, so that the consumers of a backlog do not have to take turns.
 */
static void start_waiting(struct wait *wait) {
    wait->tried = true;
    if (wait->positions || wait->spec.streams) return;
    wait->positions = kw_calloc(wait->spec.source_count, sizeof(*wait->positions));
    wait->changed = true;
}

/* Returns true if a client of another worker is ahead in the queue of the key that has elements. */
static bool must_yield(struct wait *wait, uint64_t now_us) {
    if (!wait->positions) return false;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        if (i != wait->first || !wait->positions[i].since_us)
            wait->positions[i].since_us = i == wait->first ? now_us : 0;
    }
    if (wait->first == wait->spec.source_count) return false;
    const struct position *position = &wait->positions[wait->first];
    return position->ahead > 0 && now_us - position->since_us < STALL_US;
}

/* ---- completion */

static bool is_disconnected(const struct wait *wait) {
    return !wait->client->pipeline || wait->client->pipeline->input_closed;
}

/* Like is_disconnected(), but also polls the socket. */
static bool poll_disconnected(const struct wait *wait) {
    return !wait->client->pipeline || kw_pipeline_client.is_disconnected(wait->client->pipeline);
}

static void finish_wait(struct wait *wait, struct kw_str *reply) {
    struct kw_txn_engine *engine = wait->engine;
    TAILQ_REMOVE(&engine->waits->queue, wait, entry);
    if (wait->client->pipeline) wait->client->pipeline->blocked = false;
    kw_request_finish_async(engine->worker, wait->client, reply);
    for (size_t i = 0; wait->positions && i < wait->spec.source_count; i++) leave_queue(wait, i);
    /* The next waiter gets any elements that are left. */
    for (size_t i = 0; i < wait->spec.source_count && !wait->spec.streams; i++)
        wake(TAILQ_FIRST(&engine->waits->queue), &wait->spec.keys[i]);
    kw_streams_free(wait->spec.streams);
    kw_free(wait->positions);
    kw_args_deinit(&wait->args);
    kw_free(wait);
}

static void finish_empty(struct wait *wait) {
    struct kw_str reply = {0};
    if (wait->unblocked) {
        kw_str_resp_error(&reply, "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    } else {
        kw_str_resp_null_array(&reply, kw_request_resp(wait->client));
    }
    finish_wait(wait, &reply);
    kw_str_deinit(&reply);
}

static void finish_unreachable(struct wait *wait) {
    struct kw_str reply = {0};
    kw_str_resp_error(&reply, "TIMEOUT A shard that holds one of the keys did not respond within 'request-timeout'. No "
                              "elements were removed.");
    finish_wait(wait, &reply);
    kw_str_deinit(&reply);
}

/* ---- popping */

static bool is_nil(const struct kw_str *reply) {
    return reply->data[0] == '_' || strncmp(reply->data + 1, "-1\r\n", 4) == 0;
}

/* Finds the key in a reply of the form [key, ...]. Returns false for other replies. */
static bool key_of(const struct kw_str *reply, struct kw_arg *key) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply->data, reply->len);
    (void)kw_resp_take_array(&reader);
    *key = kw_resp_take_string(&reader);
    return !reader.failed;
}

/* Flattens the reply of LMPOP or ZMPOP to that of BLPOP or BZPOPMIN. */
static void reshape(const struct wait *wait, struct kw_str *reply) {
    static const size_t inner[] = {
        [KW_SHAPE_ELEMENT] = sizeof("*1\r\n") - 1, [KW_SHAPE_MEMBER] = sizeof("*1\r\n*2\r\n") - 1};
    struct kw_arg key;
    struct kw_str out = {0};
    if (wait->spec.shape == KW_SHAPE_SAME || !key_of(reply, &key)) return;
    const char *rest = key.data + key.len + 2 + inner[wait->spec.shape];
    if (rest > reply->data + reply->len) return;
    kw_str_resp_array(&out, wait->spec.shape == KW_SHAPE_MEMBER ? 3 : 2);
    kw_str_resp_bulk(&out, key.data, key.len);
    kw_str_append(&out, rest, (size_t)(reply->data + reply->len - rest));
    kw_str_deinit(reply);
    *reply = out;
}

/* Pushes back elements that were popped for a client that has disconnected. */
static void push_back(const struct wait *wait, const struct kw_str *reply) {
    struct kw_request *client = wait->client;
    struct kw_worker *worker = wait->engine->worker;
    struct kw_arg key;
    if (!kw_abandoned_can_requeue(client) || !key_of(reply, &key)) return;
    client->slot = (int16_t)kw_slot_of_key(key.data, key.len);
    kw_request_reply_text(worker, client, reply->data, reply->len);
    kw_abandoned_requeue(worker, client);
    kw_outq_clear(&client->reply, worker->pool);
}

static void on_popped(void *ctx, struct kw_str *reply) {
    struct wait *wait = ctx;
    if (!is_nil(reply)) {
        reshape(wait, reply);
        if (poll_disconnected(wait)) push_back(wait, reply);
        finish_wait(wait, reply);
        return;
    }
    start_waiting(wait);
    /* If the last check found no key, all of them are still tracked. */
    bool check = wait->changed || wait->first < wait->spec.source_count;
    wait->state = ASLEEP;
    wait->check_us = check ? 0 : kw_worker_now_us(wait->engine->worker) + RECHECK_US;
    wait->engine->waits_due = true;
}

static void pop(struct wait *wait) {
    const struct kw_txn_wait_spec *spec = &wait->spec;
    struct kw_worker *worker = wait->engine->worker;
    bool use_prefix = spec->has_numkeys && wait->first < spec->source_count;
    size_t keys = use_prefix ? wait->first + 1 : spec->key_count, argc = 0;
    struct kw_arg *argv = kw_calloc(2 + keys + spec->tail_count, sizeof(*argv));
    struct kw_txn_job job = {
        .program.resp = kw_request_resp(wait->client), .client = wait->client, .on_reply = on_popped, .ctx = wait};
    char count[24];
    argv[argc++] = (struct kw_arg){spec->name, strlen(spec->name)};
    if (spec->has_numkeys) argv[argc++] = (struct kw_arg){count, (size_t)snprintf(count, sizeof(count), "%zu", keys)};
    for (size_t i = 0; i < keys; i++) argv[argc++] = spec->keys[i];
    for (size_t i = 0; i < spec->tail_count; i++) argv[argc++] = spec->tail[i];
    kw_txn_program_add_command(&job.program, kw_command_resolve(argv, argc), argv, argc);
    kw_free(argv);
    wait->state = POPPING;
    kw_txn_engine_start(worker, &job);
}

/* ---- checking keys */

static void finish_query(struct wait *wait) {
    if (--wait->pending > 0) return;
    wait->state = CHECKED;
    wait->engine->waits_due = true;
}

static void on_query_reply(struct kw_internal_call *own, char *text, size_t len) {
    struct query *query = KW_CONTAINER_OF(own, struct query, call);
    struct wait *wait = query->wait;
    bool locked = text && kw_reply_is_lock_rejection(text, len);
    if (query->kind == QUERY_POSITION) {
        struct position *position = &wait->positions[query->key];
        size_t ahead = text && text[0] == ':' ? kw_digits(text + 1, text + len - 2) : 0;
        if (ahead != position->ahead) position->since_us = 0;
        position->ahead = ahead;
    } else if (query->kind == QUERY_STREAM) {
        wait->unknown |= locked || !kw_streams_on_reply(wait->spec.streams, query->key, text, len);
    } else if (locked ? wait->spec.streams != NULL : !text || text[0] != ':') {
        wait->unknown = true;
    } else if ((locked || text[1] != '0') && query->key < wait->first) { /* a locked key may have elements */
        wait->first = query->key;
    }
    kw_free(text);
    kw_free(query);
    finish_query(wait);
}

/* Returns false if the query could not be sent. */
static bool send_query(struct wait *wait, size_t key, enum query_kind kind) {
    const struct kw_arg *name = &wait->spec.keys[key];
    struct tracker *tracker = tracker_of(wait->engine, name);
    struct kw_str frame = {0};
    if (!tracker) return false;
    if (kind == QUERY_POSITION) {
        if (kw_key_locks_expected(tracker->link) == KW_MODULE_ABSENT) return true;
        if (wait->positions[key].tracker_id != tracker->id) leave_queue(wait, key); /* the slot has a new owner */
        wait->positions[key].tracker_id = tracker->id;
        append_queue_command(wait, "JOIN", key, &frame);
    } else if (kind == QUERY_STREAM) {
        kw_streams_query(wait->spec.streams, key, &frame);
    } else {
        kw_resp_command(&frame, "EXISTS %.*s", KW_ARG(*name));
    }
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){{on_query_reply}, wait, key, kind};
    int err = kw_link_send_call(tracker->link, frame.data, frame.len, &query->call);
    kw_str_deinit(&frame);
    if (err) kw_free(query);
    wait->pending += !err;
    return !err;
}

static void check_keys(struct wait *wait) {
    wait->state = CHECKING;
    wait->pending = 1; /* keeps the check open until all queries are sent */
    wait->changed = wait->unknown = false;
    wait->first = wait->spec.source_count;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        /* Query the position first: a client that was ahead and has left has already popped its element. */
        bool sent = (!wait->positions || send_query(wait, i, QUERY_POSITION)) && send_query(wait, i, QUERY_EXISTS) &&
                    (!wait->spec.streams || send_query(wait, i, QUERY_STREAM));
        if (!sent) wait->unknown = true;
    }
    finish_query(wait);
}

/* Returns an older waiter of this worker that can pop from the key that has elements, or NULL. */
static struct wait *older_waiter(const struct wait *wait, uint64_t now_us) {
    if (wait->first == wait->spec.source_count) return NULL;
    for (struct wait *other = TAILQ_FIRST(&wait->engine->waits->queue); other != wait;
         other = TAILQ_NEXT(other, entry)) {
        bool stuck = other->unknown_since_us && now_us - other->unknown_since_us > STALL_US;
        if (!stuck && !other->spec.streams && waits_for_key(other, &wait->spec.keys[wait->first])) return other;
    }
    return NULL;
}

/* Returns true if the command must run once even without elements, so that a node validates its arguments. */
static bool needs_validation(const struct wait *wait) {
    return !wait->tried && wait->spec.shape == KW_SHAPE_SAME && wait->spec.tail_count > 0;
}

/* Completes an XREAD or XREADGROUP if the last check found entries. Returns true if it did. */
static bool finish_if_entries(struct wait *wait) {
    struct kw_str reply = {0}, plain = {0};
    int resp = kw_request_resp(wait->client);
    enum kw_streams_end round = kw_streams_end(wait->spec.streams, resp, &reply);
    wait->first = wait->spec.source_count;
    wait->changed |= round == KW_STREAMS_AGAIN;
    wait->tried |= round == KW_STREAMS_EMPTY && !wait->unknown;
    if (round != KW_STREAMS_REPLY) return false;
    finish_wait(wait, resp == 2 && kw_meta_to_resp2(&plain, reply.data, reply.len) == 0 ? &plain : &reply);
    kw_str_deinit(&reply);
    kw_str_deinit(&plain);
    return true;
}

static void handle_check_result(struct wait *wait) {
    struct kw_worker *worker = wait->engine->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    if (!wait->unknown) wait->unknown_since_us = 0;
    wait->state = ASLEEP;
    if (wait->spec.streams && finish_if_entries(wait)) return;
    struct wait *older = older_waiter(wait, now_us);
    if (poll_disconnected(wait)) {
        finish_empty(wait);
    } else if (wait->unknown) {
        if (!wait->unknown_since_us) wait->unknown_since_us = now_us;
        wait->check_us = now_us + POLL_US;
        if (now_us - wait->unknown_since_us > STALL_US && wait->first < wait->spec.source_count)
            wake(TAILQ_NEXT(wait, entry), &wait->spec.keys[wait->first]);
        if (now_us - wait->unknown_since_us > kw_server_limits(worker->server)->request_timeout_us)
            finish_unreachable(wait);
    } else if (older) {
        schedule_check(older);
        wait->check_us = now_us + STALL_US;
    } else if (must_yield(wait, now_us)) {
        wait->check_us = now_us + POLL_US;
    } else if (wait->first < wait->spec.source_count || needs_validation(wait)) {
        pop(wait);
    } else {
        if (!wait->spec.streams) start_waiting(wait);
        wait->check_us = wait->changed ? 0 : now_us + RECHECK_US;
        wait->engine->waits_due |= wait->changed;
    }
}

uint64_t kw_txn_waits_drive(struct kw_txn_engine *engine) {
    uint64_t now_us = kw_worker_now_us(engine->worker), due_us = UINT64_MAX;
    struct wait *next;
    engine->waits_due = false;
    if (!engine->waits) return due_us;
    for (struct wait *wait = TAILQ_FIRST(&engine->waits->queue); wait; wait = next) {
        next = TAILQ_NEXT(wait, entry);
        if (wait->state == CHECKED) {
            handle_check_result(wait);
        } else if (wait->state == ASLEEP &&
                   (is_disconnected(wait) || (wait->tried && now_us >= wait->spec.deadline_us))) {
            finish_empty(wait);
        } else if (wait->state == ASLEEP && now_us >= wait->check_us) {
            check_keys(wait);
        }
    }
    for (const struct wait *wait = TAILQ_FIRST(&engine->waits->queue); wait; wait = TAILQ_NEXT(wait, entry)) {
        if (wait->state != ASLEEP) continue;
        if (wait->tried && !wait->changed && wait->client->pipeline) wait->client->pipeline->blocked = true;
        if (wait->check_us < due_us) due_us = wait->check_us;
        if (wait->tried && wait->spec.deadline_us < due_us) due_us = wait->spec.deadline_us;
    }
    return due_us;
}

bool kw_txn_unblock(struct kw_worker *worker, uint64_t client_id, bool error) {
    struct wait *wait = worker->txn && worker->txn->waits ? TAILQ_FIRST(&worker->txn->waits->queue) : NULL;
    while (wait && !(wait->client->pipeline && wait->client->pipeline->id == client_id)) wait = TAILQ_NEXT(wait, entry);
    if (!wait || wait->state == POPPING) return false;
    wait->spec.deadline_us = 0;
    wait->unblocked = error;
    wait->engine->waits_due = true;
    return true;
}

bool kw_txn_wait_rewind(struct kw_worker *worker, struct kw_request *client, struct kw_str *command) {
    struct wait *wait = worker->txn && worker->txn->waits ? TAILQ_FIRST(&worker->txn->waits->queue) : NULL;
    while (wait && wait->client != client) wait = TAILQ_NEXT(wait, entry);
    if (!wait || wait->state != ASLEEP || !wait->tried || kw_worker_now_us(worker) >= wait->spec.deadline_us)
        return false;
    /* Read from the same IDs. Resolving `$` again would skip the entries that are added in between. */
    struct kw_arg *argv;
    size_t first_id = kw_request_args(client, &argv) - wait->spec.key_count;
    kw_free(argv);
    for (size_t i = 0; wait->spec.streams && i < wait->spec.key_count; i++)
        kw_blocking_replace_arg(worker, client, first_id + i, kw_streams_id(wait->spec.streams, i));
    client->until_us = wait->spec.deadline_us;
    client->flags |= KW_REQF_SILENT;
    kw_blocking_rewind(worker, client, command);
    finish_empty(wait);
    return true;
}

void kw_txn_waits_tick(struct kw_txn_engine *engine) {
    struct kw_txn_waits *waits = engine->waits;
    uint64_t now_us = kw_worker_now_us(engine->worker);
    if (!waits) return;
    for (struct wait *wait = TAILQ_FIRST(&waits->queue); wait; wait = TAILQ_NEXT(wait, entry)) {
        bool must_close = wait->state == ASLEEP && wait->client->pipeline && wait->client->pipeline->leaving;
        if (must_close) kw_pipeline_client.close(wait->client->pipeline);
    }
    if (TAILQ_FIRST(&waits->queue)) {
        waits->used_us = now_us;
        engine->waits_due = true; /* to notice disconnected clients */
    } else if (now_us - waits->used_us > IDLE_US) {
        while (LIST_FIRST(&waits->trackers)) kw_link_close(LIST_FIRST(&waits->trackers)->link, "no longer needed");
    }
}

/* ---- setup */

void kw_txn_wait(struct kw_worker *worker, struct kw_request *client, const struct kw_txn_wait_spec *spec) {
    struct kw_txn_engine *engine = kw_txn_engine_of(worker);
    struct wait *wait = kw_calloc(1, sizeof(*wait));
    if (!engine->waits) {
        engine->waits = kw_calloc(1, sizeof(*engine->waits));
        TAILQ_INIT(&engine->waits->queue);
    }
    wait->engine = engine;
    wait->client = client;
    wait->ticket = ++engine->waits->last_id;
    kw_args_add(&wait->args, spec->keys, spec->key_count);
    kw_args_add(&wait->args, spec->tail, spec->tail_count);
    wait->spec = *spec;
    wait->spec.keys = wait->args.argv;
    wait->spec.tail = wait->args.argv + spec->key_count;
    TAILQ_INSERT_TAIL(&engine->waits->queue, wait, entry);
    engine->waits_due = true;
}

void kw_txn_waits_deinit(struct kw_txn_engine *engine) {
    if (!engine->waits) return;
    KW_ASSERT(!TAILQ_FIRST(&engine->waits->queue) && !LIST_FIRST(&engine->waits->trackers));
    kw_free(engine->waits);
}
