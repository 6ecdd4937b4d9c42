/*
 * A round takes one of three forms:
 *
 * - With BLOCK, it peeks and reads without locks, and leaves out the streams that are unavailable.
 * - Without BLOCK, no stream may be left out. A transaction reads those that the peeks have found. If the peeks could
 *   not judge every stream, it runs the client's entire command instead.
 * - An atomic round validates its peeks. If that fails, one transaction reads all streams.
 */
#include "proxy/txn/blocking/stream_round.h"

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "base/seal_wire.h"
#include "cluster/txn/wire/error.h"
#include "meta/client/meta_frame.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/durable.h"
#include "proxy/txn/blocking/tracked_keys.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/runs/run.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"

enum {
    PAUSE_US = 500,
    PEEK_PATIENCE_US = 1000 * 1000, /* beyond twice the time of the node's previous peek */
};

struct kw_stream_peek {
    struct kw_internal_call call;
    LIST_ENTRY(kw_stream_peek) entry;
    struct kw_stream_round *round; /* NULL once the round has continued without it */
    struct kw_tracked_keys *keys;
    uint64_t tracker_id, sent_us, overdue_us;
    size_t *indexes; /* owned; of its streams */
    size_t count, capacity;
};

struct query {
    struct kw_internal_call call;
    struct kw_stream_round *round;
    size_t stream;
};

static struct kw_worker *worker_of(const struct kw_stream_round *round) {
    return round->keys->scheduler->worker;
}

static void count_reply(struct kw_stream_round *round) {
    KW_ASSERT(round->pending > 0);
    round->keys->scheduler->waits_due |= --round->pending == 0;
}

/* Returns the connection to the stream's shard, or NULL after leaving the stream out of the round. */
static struct kw_tracked_keys_link *reach(struct kw_stream_round *round, size_t stream) {
    unsigned slot = kw_xread_slot(round->streams, stream), rejections = kw_xread_rejections(round->streams, stream);
    struct kw_tracked_keys_link *tracker = kw_tracked_keys_connect(round->keys, slot);
    bool is_responsive = tracker && tracker->overdue_peeks == 0;
    /* No peek can judge a migrating slot, and no transaction runs there. */
    if (round->is_atomic && kw_routing_is_open(&worker_of(round)->routes, (int)slot)) is_responsive = false;
    if (is_responsive && kw_key_locks_reserve(tracker->link, (int)slot, round->started_us, rejections) == 0)
        return tracker;
    kw_xread_on_unavailable(round->streams, stream);
    return NULL;
}

/* ---- Peeks */

static void leave_out(const struct kw_stream_peek *peek) {
    for (size_t i = 0; i < peek->count; i++) kw_xread_on_unavailable(peek->round->streams, peek->indexes[i]);
}

static void on_peeked(struct kw_internal_call *call, char *text, size_t len) {
    struct kw_stream_peek *peek = KW_CONTAINER_OF(call, struct kw_stream_peek, call);
    struct kw_txn_scheduler *scheduler = peek->keys->scheduler;
    struct kw_tracked_keys_link *tracker = kw_tracked_keys_find_link(peek->keys, peek->tracker_id);
    if (tracker) tracker->peek_us = kw_worker_now_us(scheduler->worker) - peek->sent_us;
    if (!peek->round) {
        if (tracker) tracker->overdue_peeks--;
    } else if (!text || kw_txn_error_is_transient(text, len) || kw_key_locks_is_rejection(text, len)) {
        leave_out(peek);
    } else if (!kw_xread_on_peek(peek->round->streams, peek->indexes, peek->count, (struct kw_arg){text, len})) {
        if (tracker) tracker->refuses_peeks = true;
    }
    if (peek->round) LIST_REMOVE(peek, entry);
    scheduler->waits_due = true;
    kw_free(text);
    kw_free(peek->indexes);
    kw_free(peek);
}

static void add_to_peek(struct kw_stream_round *round, const struct kw_tracked_keys_link *tracker, size_t stream) {
    struct kw_stream_peek *peek = LIST_FIRST(&round->peeks);
    while (peek && peek->tracker_id != tracker->id) peek = LIST_NEXT(peek, entry);
    if (!peek) {
        uint64_t now_us = kw_worker_now_us(worker_of(round));
        peek = kw_malloc(sizeof(*peek));
        *peek = (struct kw_stream_peek){.call.on_reply = on_peeked,
                                        .round = round,
                                        .keys = round->keys,
                                        .tracker_id = tracker->id,
                                        .sent_us = now_us,
                                        .overdue_us = now_us + 2 * tracker->peek_us + PEEK_PATIENCE_US};
        LIST_INSERT_HEAD(&round->peeks, peek, entry);
    }
    if (peek->count == peek->capacity) {
        peek->capacity = 2 * peek->capacity + 4;
        peek->indexes = kw_realloc(peek->indexes, peek->capacity * sizeof(*peek->indexes));
    }
    peek->indexes[peek->count++] = stream;
}

static void send_peeks(struct kw_stream_round *round) {
    KW_ASSERT(LIST_EMPTY(&round->peeks));
    for (size_t i = 0; i < kw_xread_count(round->streams); i++) {
        const struct kw_tracked_keys_link *tracker = kw_xread_is_due(round->streams, i) ? reach(round, i) : NULL;
        if (!tracker) continue;
        if (tracker->refuses_peeks || kw_key_locks_expected(tracker->link) == KW_MODULE_ABSENT)
            (void)kw_xread_on_peek(round->streams, &i, 1, kw_arg_of(""));
        else
            add_to_peek(round, tracker, i);
    }
    for (struct kw_stream_peek *peek = LIST_FIRST(&round->peeks), *next; peek; peek = next) {
        struct kw_link *link = kw_tracked_keys_link(round->keys, peek->tracker_id);
        struct kw_str frame = {0};
        next = LIST_NEXT(peek, entry);
        kw_xread_peek(round->streams, peek->indexes, peek->count, &frame);
        if (!link || kw_internal_request_call_frame(link, frame.data, frame.len, &peek->call))
            on_peeked(&peek->call, NULL, 0);
        kw_str_deinit(&frame);
    }
}

/*
 * Returns true while a peek is worth waiting for. A frozen node must not hold up the other shards' streams, and a peek
 * delivers nothing, so its reply can be dropped. Later rounds skip that node until it has replied.
 */
static bool awaits_peeks(struct kw_stream_round *round, uint64_t now_us) {
    for (struct kw_stream_peek *peek; (peek = LIST_FIRST(&round->peeks));) {
        round->wake_us = peek->overdue_us;
        if (now_us < peek->overdue_us) return true;
        struct kw_tracked_keys_link *tracker = kw_tracked_keys_find_link(round->keys, peek->tracker_id);
        if (tracker) tracker->overdue_peeks++;
        leave_out(peek);
        LIST_REMOVE(peek, entry);
        peek->round = NULL;
    }
    return false;
}

/* ---- Queries for one stream */

static void record_reply(struct kw_stream_round *round, size_t stream, struct kw_arg reply) {
    if (reply.len == 0 || kw_txn_error_is_transient(reply.data, reply.len))
        kw_xread_on_unavailable(round->streams, stream);
    else if (kw_key_locks_is_rejection(reply.data, reply.len))
        kw_xread_on_locked(round->streams, stream);
    else
        kw_xread_on_reply(round->streams, stream, reply);
}

static void finish_query(struct query *query, struct kw_arg reply) {
    record_reply(query->round, query->stream, reply);
    count_reply(query->round);
    kw_free(query);
}

static void on_query_reply(struct kw_internal_call *call, char *text, size_t len) {
    static const char in_doubt[] = "-INDOUBT The connection to a node was lost while it was reading for the group. "
                                   "Entries may be pending that have not reached this client.\r\n";
    struct query *query = KW_CONTAINER_OF(call, struct query, call);
    bool may_have_delivered = !text && call->was_sent && kw_xread_query_writes(query->round->streams, query->stream);
    finish_query(query, may_have_delivered ? kw_arg_of(in_doubt) : (struct kw_arg){text, text ? len : 0});
    kw_free(text);
}

static void on_durable_reply(void *ctx, struct kw_str *reply) {
    finish_query(ctx, (struct kw_arg){reply->data, reply->len});
}

static void on_checked_reply(struct kw_link *link KW_UNUSED, struct kw_request *waiter, const char *text KW_UNUSED,
                             size_t len KW_UNUSED) {
    on_query_reply(waiter->internal.context, kw_request_copy_reply(waiter), waiter->reply.bytes);
}

static void on_checked_lost(struct kw_link *link KW_UNUSED, struct kw_request *req, bool sent KW_UNUSED) {
    on_query_reply(req->internal.context, NULL, 0);
}

static void await_seal(struct kw_link *link, struct kw_request *read, const char *text KW_UNUSED,
                       size_t len KW_UNUSED) {
    static const struct kw_reply_handler handler = {.reply = on_checked_reply, .lost = on_checked_lost};
    const struct kw_durability level = {.is_auto = true};
    struct kw_request *waiter = kw_link_seals_await(link, read->attempt.read, level, &handler, read->internal.context);
    kw_outq_splice(&waiter->reply, &read->reply);
}

/* Queues a query that only reads, and whose reply waits until it is confirmed. Returns 0 or KW_ENOMEM. */
static int send_checked(struct kw_link *link, const struct kw_str *frame, struct query *query) {
    static const struct kw_reply_handler handler = {.reply = await_seal, .lost = on_checked_lost, .keeps_reply = true};
    int err = kw_link_send_internal(link, &handler, frame->data, frame->len);
    if (err) return err;
    int slot = (int)kw_xread_slot(query->round->streams, query->stream);
    link->tail->internal.context = &query->call;
    link->tail->attempt.read = kw_link_batch_add_read(link, kw_seal_wire_slot_scope(slot));
    return 0;
}

static void add_query(const struct kw_stream_round *round, size_t stream, struct kw_txn_program *program) {
    struct kw_str frame = {0};
    struct kw_arg *argv = NULL;
    kw_xread_query(round->streams, stream, &frame);
    size_t argc = kw_request_parser_next_argv(&(struct kw_arg){frame.data, frame.len}, &argv);
    kw_txn_program_add_command(program, kw_command_resolve(argv, argc), argv, argc);
    kw_free(argv);
    kw_str_deinit(&frame);
}

/* With 'durable', a read for a consumer group runs as a transaction on its key, which waits for the replicas. */
static void send_query(struct kw_stream_round *round, size_t stream) {
    const struct kw_tracked_keys_link *tracker = reach(round, stream);
    if (!tracker) return;
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){{.on_reply = on_query_reply}, round, stream};
    round->pending++;
    bool is_durable = kw_durability_is_set(kw_durable_required(worker_of(round), round->client));
    if (is_durable && kw_xread_query_writes(round->streams, stream)) {
        struct kw_txn_job job = {
            .program.resp = 3, .client = round->client, .on_reply = on_durable_reply, .ctx = query};
        add_query(round, stream, &job.program);
        kw_txn_job_start(worker_of(round), &job);
        return;
    }
    struct kw_str frame = {0};
    kw_xread_query(round->streams, stream, &frame);
    bool is_checked = is_durable && kw_link_batch_has_seals(tracker->link, (struct kw_durability){0});
    int err = is_checked ? send_checked(tracker->link, &frame, query)
                         : kw_internal_request_call_frame(tracker->link, frame.data, frame.len, &query->call);
    if (err) on_query_reply(&query->call, NULL, 0);
    kw_str_deinit(&frame);
}

/* ---- Transactions. One that is withdrawn for its outdated names returns nil, and wait.c then replays the command. */

static bool is_nil(const struct kw_str *reply) {
    return reply->data[0] == '_' || kw_starts_with(reply->data, reply->len, "*-1\r\n");
}

static void on_command_reply(void *ctx, struct kw_str *reply) {
    struct kw_stream_round *round = ctx;
    count_reply(round);
    if (round->is_atomic && round->may_degrade && kw_txn_error_lacks_locks(reply->data, reply->len)) {
        kw_stream_round_begin(round, false, false);
        return;
    }
    round->has_ended = true;
    if (is_nil(reply)) {
        round->end = KW_XREAD_EMPTY;
    } else if (round->blocks && kw_txn_error_is_transient(reply->data, reply->len)) {
        round->end = KW_XREAD_INCOMPLETE;
    } else {
        round->end = KW_XREAD_REPLY;
        kw_str_append(&round->reply, reply->data, reply->len);
    }
}

/* Frees `argv`. */
static void run_alone(struct kw_stream_round *round, struct kw_arg *argv, size_t argc,
                      void (*on_reply)(void *ctx, struct kw_str *reply)) {
    struct kw_request *client = round->client;
    struct kw_txn_job job = {
        .program.resp = kw_request_resp(client), .client = client, .on_reply = on_reply, .ctx = round};
    kw_txn_program_add_command(&job.program, client->plan.cmd, argv, argc);
    kw_free(argv);
    round->pending++;
    kw_txn_job_start(worker_of(round), &job);
}

/* A transaction ignores BLOCK. */
static void run_command(struct kw_stream_round *round) {
    struct kw_arg *argv;
    size_t argc = kw_request_args(round->client, &argv);
    run_alone(round, argv, argc, on_command_reply);
}

static void on_delivered(void *ctx, struct kw_str *reply) {
    if (is_nil(reply))
        count_reply(ctx); /* a stream has changed, so the round continues */
    else
        on_command_reply(ctx, reply);
}

static void deliver(struct kw_stream_round *round) {
    struct kw_str frame = {0};
    struct kw_arg *argv = NULL;
    kw_xread_delivery(round->streams, &frame);
    size_t argc = kw_request_parser_next_argv(&(struct kw_arg){frame.data, frame.len}, &argv);
    run_alone(round, argv, argc, on_delivered);
    kw_str_deinit(&frame);
}

static void on_step_reply(void *ctx, struct kw_str *reply) {
    struct kw_stream_round *round = ctx;
    if (reply->data[0] == '-' || is_nil(reply)) {
        on_command_reply(round, reply);
        return;
    }
    struct kw_resp_reader replies = kw_resp_reader_over(reply->data, reply->len);
    (void)kw_resp_take_array(&replies);
    for (size_t i = 0; i < kw_xread_count(round->streams); i++) {
        if (kw_xread_is_due(round->streams, i)) kw_xread_on_reply(round->streams, i, kw_resp_take_raw(&replies));
    }
    count_reply(round);
}

static void run_step_atomically(struct kw_stream_round *round) {
    struct kw_txn_job job = {
        .program = {.resp = 3, .is_multi = true}, .client = round->client, .on_reply = on_step_reply, .ctx = round};
    for (size_t i = 0; i < kw_xread_count(round->streams); i++) {
        if (kw_xread_is_due(round->streams, i)) add_query(round, i, &job.program);
    }
    round->pending++;
    kw_txn_job_start(worker_of(round), &job);
}

/* ---- Rounds */

static void end_round(struct kw_stream_round *round) {
    struct kw_str plain = {0};
    int resp = kw_request_resp(round->client);
    round->has_ended = true;
    round->end = kw_xread_end(round->streams, resp, &round->reply);
    if (round->end != KW_XREAD_REPLY || resp != 2) return;
    if (kw_meta_frame_to_resp2(&plain, round->reply.data, round->reply.len) == 0)
        kw_str_set(&round->reply, plain.data, plain.len);
    kw_str_deinit(&plain);
}

static void send_queries(struct kw_stream_round *round) {
    for (size_t i = 0; i < kw_xread_count(round->streams); i++) {
        if (kw_xread_is_due(round->streams, i)) send_query(round, i);
    }
}

static void run_on_all_streams(struct kw_stream_round *round) {
    round->ran_transaction = true;
    if (!round->blocks || round->client->plan.cmd->flags & KW_CMD_WRITE) {
        run_command(round); /* which delivers nothing unless every stream has the group */
        return;
    }
    kw_xread_begin_snapshot(round->streams);
    (void)kw_xread_next(round->streams, round->started_us);
    run_step_atomically(round);
}

/* A peek ignores CLIENT NO-TOUCH. And without locks, an explicitly strict group must be rejected before it blocks. */
static bool needs_transaction(const struct kw_stream_round *round) {
    const struct kw_pipeline *pipeline = round->client->pipeline;
    if (round->may_degrade) return false;
    return (pipeline && pipeline->no_touch) || !worker_of(round)->server->may_lock;
}

static void take_atomic_step(struct kw_stream_round *round, enum kw_xread_step step) {
    if (step == KW_XREAD_OBSTRUCTED && round->blocks && round->may_degrade) {
        round->has_ended = round->is_obstructed = true;
        round->end = KW_XREAD_INCOMPLETE;
    } else if (step == KW_XREAD_OBSTRUCTED || step == KW_XREAD_TRANSACT) {
        run_on_all_streams(round);
    } else if (step == KW_XREAD_DELIVER) {
        deliver(round);
    } else if (step == KW_XREAD_END) {
        end_round(round);
    } else {
        send_queries(round);
    }
}

static void take_step(struct kw_stream_round *round, uint64_t now_us) {
    enum kw_xread_step step = kw_xread_next(round->streams, now_us);
    if (step == KW_XREAD_PEEK) {
        send_peeks(round);
    } else if (step == KW_XREAD_PAUSE) {
        round->paused_until_us = now_us + PAUSE_US;
    } else if (round->is_atomic) {
        take_atomic_step(round, step);
    } else if (!round->blocks && !kw_xread_has_full_view(round->streams)) {
        run_command(round);
    } else if (step == KW_XREAD_END) {
        end_round(round);
    } else if (!round->blocks) {
        run_step_atomically(round);
    } else {
        send_queries(round);
    }
}

void kw_stream_round_begin(struct kw_stream_round *round, bool is_atomic, bool is_last) {
    KW_ASSERT(round->pending == 0 && round->reply.len == 0);
    round->has_ended = round->is_obstructed = round->ran_transaction = false;
    round->is_atomic = is_atomic;
    round->started_us = kw_worker_now_us(worker_of(round));
    if (!is_atomic)
        kw_xread_begin(round->streams);
    else if (needs_transaction(round))
        run_on_all_streams(round);
    else
        kw_xread_begin_atomic(round->streams, is_last);
}

bool kw_stream_round_advance(struct kw_stream_round *round) {
    uint64_t now_us = kw_worker_now_us(worker_of(round));
    while (!round->has_ended) {
        round->wake_us = round->paused_until_us;
        if (round->pending > 0 || now_us < round->paused_until_us || awaits_peeks(round, now_us)) return false;
        take_step(round, now_us);
    }
    return true;
}
