/*
 * State machine for blocking pops and XREAD across slots. Node replies only change a waiter's state, and
 * kw_txn_wait_drive() acts on it at the end of the loop iteration. An unreachable shard causes a TIMEOUT error.
 *
 *   WAITING -> PEEKED -> VERIFYING -> POPPING -> done
 *
 * A waiter peeks at the first of its keys that exists, to find out whether older clients leave it an element. It then
 * verifies that the earlier keys are empty, and pops. It returns to WAITING if anything has changed. Stream readers
 * alternate between WAITING and READING. docs/internals/transactions.md explains why the steps have this order.
 *
 * A strict client replaces VERIFYING with a transaction that locks the earlier keys, and that it shares with others.
 * Its stream reads are atomic rounds. An XREAD starts in BEHIND if earlier requests of its client are in progress.
 *
 * A waiter that has nothing to do sleeps. A key wakes only as many as its elements can serve. A periodic scan wakes all
 * of them, to handle timeouts, disconnects and failures.
 */
#include "proxy/txn/blocking/wait.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/txn/blocking/xread.h"
#include "cluster/txn/wire/error.h"
#include "proxy/core/consistency.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/durable/level.h"
#include "proxy/request/reply/async.h"
#include "proxy/txn/blocking/shared_pop.h"
#include "proxy/txn/blocking/stream_round.h"
#include "proxy/txn/blocking/tracked_keys.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/jobs/setup.h"
#include "proxy/txn/placement/advice.h"
#include "proxy/txn/runs/run.h"
#include "proxy/upstream/link.h"

enum {
    POLL_US = 2000,                    /* between queries while a node is unavailable, or other clients are first */
    STALL_US = 100 * 1000,             /* clients that make no progress for this long can be overtaken */
    SCAN_US = 5,                       /* between scans for timeouts, for each waiter */
    MAX_FAILED_POPS = 3,               /* before a pop locks the earlier keys */
    DOWN_US = 1000 * 1000,             /* a shard that is unreachable for this long stays down; a failover is faster */
    STUCK_US = 5 * 1000 * 1000,        /* likewise for a key that is locked or migrating */
    KEEP_STREAMS_US = 5 * 1000 * 1000, /* a reader of many streams usually returns, and tracking costs a command each */
};

struct kw_wait_source {
    TAILQ_ENTRY(kw_wait_source) entry; /* in key->sources */
    struct wait *wait;
    struct kw_tracked_key *key; /* a reference */
    uint64_t tracker_id;        /* the connection that holds the ticket for the key's queue; 0 if it has not joined */
    uint64_t answered;          /* of the key, when the last round of a stream read began */
};

struct wait {
    TAILQ_ENTRY(wait) entry, awake_entry;
    struct kw_txn_scheduler *scheduler;
    struct kw_request *client;
    struct kw_txn_wait_spec spec; /* points into `args` */
    struct kw_args args;          /* the keys, then the remaining arguments */
    enum { WAITING, PEEKED, VERIFYING, POPPING, READING, BEHIND } state;
    struct kw_stream_round round; /* with spec.streams */
    struct kw_shared_pop_member member;
    uint64_t ticket;
    uint64_t since;      /* it needs newer answers than that of this query; see tracked_keys.h */
    size_t chosen;       /* index of the key that it has last peeked at */
    long long version;   /* of that key */
    long long ahead;     /* the elements of that key that older clients want */
    uint64_t stalled_us; /* since when it has yielded to them without progress, or 0 */
    uint64_t retry_us;   /* when it may query a node again, or 0 */
    uint64_t reread_us;  /* when to read the streams again even if none has changed */
    uint64_t empty_us;   /* when the last pop or read that found nothing started */
    uint64_t failed_us;  /* since when a key that it needs has been unavailable, or 0 */
    uint64_t attempt_us; /* when its last attempt to pop started */
    unsigned pending;    /* its own queries in flight */
    unsigned failed_pops;
    bool is_awake;
    bool may_degrade; /* it is strict only by default */
    bool is_degraded; /* so it acts like a per-slot client, because the cluster cannot serve it otherwise */
    bool is_closing;  /* it is strict, and its deadline has passed */
    bool pops_all;    /* its pop has all of its keys, so nil proves that they were empty at once */
    bool saw_locks;   /* the chosen key's slot had locks at the peek */
    bool takes_locks; /* its pop is a transaction on the chosen key and all earlier ones */
    bool failed;      /* a key is unavailable */
    bool queued;      /* it has found nothing to pop, and belongs in the nodes' queues */
    bool tried;       /* it has found all keys empty or has been unblocked, so it may time out */
    bool hung_up;     /* the client has closed its socket */
    bool unblocked;   /* fails with the CLIENT UNBLOCK error */
    struct kw_wait_source sources[];
};

struct query {
    struct kw_internal_call call;
    struct wait *wait;
    size_t source;
};

struct kw_txn_waits {
    TAILQ_HEAD(wait_list, wait) queue, awake; /* in arrival order */
    size_t count;
    uint64_t scan_us; /* when to wake all waiters */
    struct kw_tracked_keys keys;
    struct kw_shared_pops pops;
    uint64_t last_ticket;
};

static uint64_t now_us(const struct wait *wait) {
    return kw_worker_now_us(wait->scheduler->worker);
}

static bool is_strict(const struct wait *wait) {
    return wait->client->plan.flags & KW_REQF_STRICT && !wait->is_degraded;
}

/*
 * Returns true if a key that has been unavailable since `since_us` is likely to stay so. On a slow host, an ordinary
 * lock can last as long as a failover, and must not cost a reader its atomicity.
 */
static bool is_outage(const struct wait *wait, const struct kw_tracked_key *key, uint64_t since_us) {
    struct kw_worker *worker = wait->scheduler->worker;
    const struct kw_node *node = kw_worker_owner(worker, key->slot);
    const struct kw_tracked_keys_link *tracker = kw_tracked_keys_find_link(key->keys, key->tracker_id);
    bool is_down = !node || node->failed || !tracker || tracker->overdue_peeks > 0;
    uint64_t patience_us = MIN(is_down ? DOWN_US : STUCK_US, kw_request_timeout_us(worker) / 2);
    return since_us && now_us(wait) - since_us >= patience_us;
}

/* Ignores all answers that have been requested so far. */
static void require_new_answers(struct wait *wait) {
    wait->since = wait->scheduler->waits->keys.last_query;
}

/* Sends a command to the node that tracks the key. `on_reply` gets a lost reply if that is not possible. */
static void send_query(struct wait *wait, size_t source, struct kw_str *frame,
                       void (*on_reply)(struct kw_internal_call *own, char *text, size_t len)) {
    KW_ASSERT(source < wait->spec.source_count);
    struct kw_link *link = kw_tracked_keys_link(&wait->scheduler->waits->keys, wait->sources[source].key->tracker_id);
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){{.on_reply = on_reply}, wait, source};
    wait->pending++;
    if (!link || kw_internal_request_call_frame(link, frame->data, frame->len, &query->call))
        on_reply(&query->call, NULL, 0);
    kw_str_deinit(frame);
}

static void finish_query(struct query *query, char *text) {
    KW_ASSERT(query->wait->pending > 0);
    query->wait->scheduler->waits_due |= --query->wait->pending == 0;
    kw_free(text);
    kw_free(query);
}

/* ---- The module's wait queues, which order the clients of all workers and proxies */

/* Sends a KW.QUEUE command that ends with the keys in `names`, and frees both strings. */
static void send_queue_command(struct wait *wait, uint64_t tracker_id, struct kw_str *frame, struct kw_str *names) {
    struct kw_link *link = kw_tracked_keys_link(&wait->scheduler->waits->keys, tracker_id);
    kw_str_append(frame, names->data, names->len);
    /* A closed connection has released its tickets. */
    if (link && kw_link_send_internal(link, &kw_ignore_reply, frame->data, frame->len) != 0)
        kw_link_close(link, "out of memory");
    kw_str_deinit(names);
    kw_str_deinit(frame);
}

/* Joins the queues of all keys that use the same connection as this one. */
static void join_node_queues(struct wait *wait, size_t first) {
    uint64_t tracker_id = wait->sources[first].key->tracker_id;
    struct kw_str names = {0}, frame = {0};
    size_t count = 0;
    for (size_t i = first; i < wait->spec.source_count; i++) {
        struct kw_wait_source *source = &wait->sources[i];
        if (source->tracker_id || source->key->tracker_id != tracker_id) continue;
        source->tracker_id = tracker_id;
        kw_str_resp_bulk(&names, source->key->name.data, source->key->name.len);
        count++;
    }
    kw_resp_command_start(&frame, 1 + count, "KW.QUEUE JOIN %llu", (unsigned long long)wait->ticket);
    kw_str_resp_count(&frame, wait->spec.wanted);
    send_queue_command(wait, tracker_id, &frame, &names);
}

/* Leaves all queues that it has joined on the same connection as that of this key. */
static void leave_node_queues(struct wait *wait, size_t first) {
    uint64_t tracker_id = wait->sources[first].tracker_id;
    struct kw_str names = {0}, frame = {0};
    size_t count = 0;
    for (size_t i = first; i < wait->spec.source_count; i++) {
        struct kw_wait_source *source = &wait->sources[i];
        if (source->tracker_id != tracker_id) continue;
        source->tracker_id = 0;
        kw_str_resp_bulk(&names, source->key->name.data, source->key->name.len);
        count++;
    }
    kw_resp_command_start(&frame, count, "KW.QUEUE LEAVE %llu", (unsigned long long)wait->ticket);
    send_queue_command(wait, tracker_id, &frame, &names);
}

/* Also follows keys whose slots have a new owner. */
static void join_queues(struct wait *wait) {
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        const struct kw_wait_source *source = &wait->sources[i];
        if (source->tracker_id && source->tracker_id != source->key->tracker_id) leave_node_queues(wait, i);
    }
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        if (wait->sources[i].tracker_id != wait->sources[i].key->tracker_id) join_node_queues(wait, i);
    }
}

/*
 * Returns true if the waiter must not pop at the same time as the older clients, which want `ahead` elements. Its pop
 * may reach the node first, so it must leave enough for them. Moves and batches are served one at a time once they have
 * blocked, so that their elements keep their order.
 */
static bool must_yield(const struct wait *wait, uint64_t length, uint64_t ahead) {
    if (ahead == 0) return false;
    bool keeps_order = wait->queued && (!wait->spec.has_numkeys || wait->spec.wanted > 1);
    return keeps_order || ahead + wait->spec.wanted > length;
}

static void on_peeked(struct kw_internal_call *own, char *text, size_t len) {
    struct query *query = KW_CONTAINER_OF(own, struct query, call);
    struct wait *wait = query->wait;
    struct kw_tracked_key *key = wait->sources[query->source].key;
    struct kw_resp_reader reply = kw_resp_reader_over(text ? text : "", text ? len : 0);
    (void)kw_resp_take_array(&reply);
    long long length = kw_resp_take_integer(&reply), ahead = kw_resp_take_integer(&reply);
    wait->version = kw_resp_take_integer(&reply);
    wait->saw_locks = kw_resp_take_integer(&reply) != 0;
    if (ahead != wait->ahead || !wait->stalled_us) wait->stalled_us = now_us(wait);
    wait->ahead = ahead;
    if (reply.failed) {
        wait->state = PEEKED; /* without a version, the pop takes locks and reports any error */
    } else if (length == 0) {
        kw_tracked_keys_forget(key);
    } else if (must_yield(wait, (uint64_t)length, (uint64_t)ahead) && now_us(wait) - wait->stalled_us < STALL_US) {
        wait->queued = true;
        wait->retry_us = now_us(wait) + POLL_US;
    } else {
        wait->state = PEEKED;
    }
    if (length > 0) key->length = (uint64_t)length;
    finish_query(query, text);
}

static void peek(struct wait *wait, size_t source) {
    struct kw_str frame = {0};
    if (source != wait->chosen) wait->stalled_us = 0;
    wait->chosen = source;
    kw_resp_command(&frame, "KW.QUEUE PEEK %llu %.*s", (unsigned long long)wait->ticket,
                    KW_ARG(wait->spec.keys[source]));
    send_query(wait, source, &frame, on_peeked);
}

/* ---- Completion */

static bool is_disconnected(const struct wait *wait) {
    return !wait->client->pipeline || wait->client->pipeline->input_closed || wait->hung_up;
}

/* Like is_disconnected(), but also polls the socket. */
static bool poll_disconnected(struct wait *wait) {
    wait->hung_up = !wait->client->pipeline || kw_pipeline_client.is_disconnected(wait->client->pipeline);
    wait->scheduler->waits_due |= wait->hung_up;
    return wait->hung_up;
}

/* Makes WAIT cover a write that the scheduler has not recorded for this client. */
static void record_write(const struct wait *wait) {
    struct kw_pipeline *pipeline = wait->client->pipeline;
    if (!pipeline || !(wait->client->plan.cmd->flags & KW_CMD_WRITE)) return;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        pipeline->written.ranges |= kw_slot_range_bit(wait->sources[i].key->slot);
        kw_written_add_slot(&pipeline->written, (int)wait->sources[i].key->slot);
    }
}

/* Without a reply, the client's request is withdrawn. */
static void finish_wait(struct wait *wait, struct kw_str *reply) {
    struct kw_txn_scheduler *scheduler = wait->scheduler;
    TAILQ_REMOVE(&scheduler->waits->queue, wait, entry);
    if (wait->is_awake) TAILQ_REMOVE(&scheduler->waits->awake, wait, awake_entry);
    KW_ASSERT(scheduler->waits->count > 0);
    scheduler->waits->count--;
    if (wait->spec.streams) record_write(wait);
    if (wait->client->pipeline) wait->client->pipeline->blocked = false;
    if (reply)
        kw_async_finish(scheduler->worker, wait->client, reply);
    else
        kw_async_withdraw(scheduler->worker, wait->client);
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        if (wait->sources[i].tracker_id) leave_node_queues(wait, i);
        TAILQ_REMOVE(&wait->sources[i].key->sources, &wait->sources[i], entry);
        wait->sources[i].key->readers -= wait->spec.streams != NULL;
        wait->sources[i].key->users--;
        if (wait->spec.streams && wait->spec.source_count >= KW_WAIT_MANY_STREAMS)
            wait->sources[i].key->kept_until_us = now_us(wait) + KEEP_STREAMS_US;
    }
    scheduler->waits_due = true; /* the next waiter gets any elements that are left */
    kw_str_deinit(&wait->round.reply);
    kw_xread_free(wait->spec.streams);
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
    struct kw_worker *worker = wait->scheduler->worker;
    for (size_t i = 0; i < wait->spec.source_count && !reply.len; i++) {
        unsigned slot = wait->sources[i].key->slot;
        (void)kw_node_outage_explain(worker, kw_worker_owner(worker, slot), (int)slot, &reply);
    }
    if (!reply.len)
        kw_str_resp_error(&reply,
                          "TIMEOUT A shard that holds one of the keys did not respond within 'request-timeout'. "
                          "No elements were removed.");
    finish_wait(wait, &reply);
    kw_str_deinit(&reply);
}

/* Updates the client's request, so that its command continues this wait. */
static void save_position(const struct wait *wait) {
    /* Read from the same IDs. Resolving `$` again would skip the entries that are added in between. */
    struct kw_arg *argv;
    size_t first_id = kw_request_args(wait->client, &argv) - wait->spec.key_count;
    kw_free(argv);
    for (size_t i = 0; wait->spec.streams && i < wait->spec.source_count; i++)
        kw_blocking_replace_arg(wait->scheduler->worker, wait->client, first_id + i,
                                kw_xread_id(wait->spec.streams, i));
    wait->client->blocking.until_us = wait->spec.deadline_us;
}

static bool is_outdated(const struct wait *wait) {
    for (size_t i = 0; wait->client->replay.is_outdated && i < wait->spec.key_count; i++) {
        if (kw_namespace_is_outdated(wait->spec.keys[i])) return true;
    }
    return false;
}

/* ---- Popping */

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
    bool has_score = wait->spec.shape == KW_SHAPE_MEMBER;
    struct kw_arg key;
    struct kw_str out = {0};
    if (wait->spec.shape == KW_SHAPE_SAME || !key_of(reply, &key)) return;
    const char *rest = key.data + key.len + strlen(has_score ? "\r\n*1\r\n*2\r\n" : "\r\n*1\r\n");
    if (rest > reply->data + reply->len) return;
    kw_str_resp_array(&out, has_score ? 3 : 2);
    kw_str_resp_bulk(&out, key.data, key.len);
    kw_str_append(&out, rest, (size_t)(reply->data + reply->len - rest));
    kw_str_deinit(reply);
    *reply = out;
}

/* Pushes back elements that were popped for a client that has disconnected. Returns false if there are none. */
static bool push_back(const struct wait *wait, const struct kw_str *reply) {
    struct kw_request *client = wait->client;
    struct kw_worker *worker = wait->scheduler->worker;
    struct kw_arg key;
    if (!kw_unblock_can_requeue(client) || !key_of(reply, &key)) return false;
    kw_request_reply_text(worker, client, reply->data, reply->len);
    client->plan.durability = kw_durable_required(worker, client);
    kw_requeue_popped(worker, client, 0);
    kw_outq_clear(&client->reply, worker->pool);
    return true;
}

/* The scheduler sees only the keys that a pop has used, but the advice must cover all of them. */
static void sample_keys(const struct wait *wait) {
    struct kw_txn_program program = {0};
    struct kw_txn_summary summary = {.attempts = wait->failed_pops + 1, .ran = true};
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        kw_txn_program_add_key(&program, wait->spec.keys[i])->declared = true;
        summary.distributed |= wait->sources[i].key->tracker_id != wait->sources[0].key->tracker_id;
    }
    kw_txn_advice_sample(wait->scheduler->worker->server, &program, &summary, now_us(wait) - wait->attempt_us);
    kw_txn_program_deinit(&program);
}

/* As in Redis, a key of the wrong type is an error for a new command, but does not wake a blocked client. */
static bool is_ready(const struct wait *wait, const struct kw_tracked_key *key) {
    if (!wait->tried) return key->type != KW_TRACKED_NONE;
    return key->type == (strcmp(wait->spec.name, "ZMPOP") == 0 ? KW_TRACKED_ZSET : KW_TRACKED_LIST);
}

static bool has_other_type(const struct wait *wait, const struct kw_tracked_key *key) {
    return key->type != KW_TRACKED_NONE && !is_ready(wait, key);
}

static void on_popped(void *ctx, struct kw_str *reply) {
    struct wait *wait = ctx;
    struct kw_tracked_key *key = wait->sources[wait->chosen].key;
    if (is_strict(wait) && wait->may_degrade && wait->takes_locks &&
        kw_txn_error_lacks_locks(reply->data, reply->len)) {
        wait->is_degraded = true;
        wait->state = WAITING;
        return;
    }
    /* The key is probably empty now, so the next waiter need not peek at it. */
    if (is_nil(reply) || key->length <= wait->spec.wanted) kw_tracked_keys_forget(key);
    if (is_nil(reply)) {
        if (wait->pops_all) wait->empty_us = wait->attempt_us;
        wait->state = WAITING;
        wait->failed_pops++;
        wait->queued = true; /* so that it does not lose to a newer client again */
        return;
    }
    reshape(wait, reply);
    if (wait->spec.has_numkeys && !wait->takes_locks) sample_keys(wait);
    if (poll_disconnected(wait) && push_back(wait, reply))
        finish_empty(wait); /* a client that has closed only its sending side can still read a reply */
    else
        finish_wait(wait, reply);
}

static void on_shared_pop(struct kw_shared_pop_member *member, struct kw_str *reply) {
    struct wait *wait = KW_CONTAINER_OF(member, struct wait, member);
    wait->scheduler->waits_due = true;
    if (reply) {
        record_write(wait);
        on_popped(wait, reply);
        return;
    }
    kw_tracked_keys_forget(wait->sources[wait->chosen].key);
    wait->state = WAITING;
    wait->queued = true;
}

/* A client with CLIENT TRACKING needs its own connection, and a COUNT may be invalid. */
static bool can_share_pop(const struct wait *wait) {
    const struct kw_pipeline *pipeline = wait->client->pipeline;
    if (!pipeline || pipeline->tracking || pipeline->no_touch || wait->client->replay.is_outdated) return false;
    return is_strict(wait) && wait->takes_locks && wait->spec.has_numkeys && wait->spec.tail_count == 1;
}

/* Returns false if the waiter must try again after the transaction of other clients. */
static bool start_pop(struct wait *wait, const struct kw_shared_pop_command *command) {
    if (can_share_pop(wait)) return kw_shared_pop_join(&wait->scheduler->waits->pops, &wait->member, command);
    struct kw_txn_job job = {
        .program.resp = kw_request_resp(wait->client), .client = wait->client, .on_reply = on_popped, .ctx = wait};
    kw_txn_program_add_command(&job.program, kw_command_resolve(command->argv, command->argc), command->argv,
                               command->argc);
    kw_txn_program_expect_missing(&job.program, command->skipped, command->skipped_count);
    kw_txn_job_start(wait->scheduler->worker, &job);
    return true;
}

/* Returns true if a key before the chosen one is in another slot, so that no single command covers both. */
static bool skips_other_slots(const struct wait *wait) {
    for (size_t i = 0; i < wait->chosen; i++) {
        if (wait->sources[i].key->slot != wait->sources[wait->chosen].key->slot) return true;
    }
    return false;
}

/* Copies the keys in this range, except for the sources of another type. Returns their number. */
static size_t list_keys(const struct wait *wait, size_t first, size_t end, struct kw_arg *keys) {
    size_t count = 0;
    for (size_t i = first; i < end; i++) {
        bool is_ignored =
            i != wait->chosen && i < wait->spec.source_count && has_other_type(wait, wait->sources[i].key);
        if (!is_ignored) keys[count++] = wait->spec.keys[i];
    }
    return count;
}

/*
 * Runs the nonblocking command on all keys up to the chosen one. A conditional pop has only that key. Its condition is
 * the key's version after VERIFYING, or for a strict client, that the earlier keys are missing.
 */
static void pop(struct wait *wait) {
    const struct kw_txn_wait_spec *spec = &wait->spec;
    struct kw_arg *skipped = kw_calloc(3 + 2 * spec->key_count + spec->tail_count, sizeof(*skipped));
    struct kw_arg *argv = skipped + spec->key_count;
    size_t argc = 1 + spec->has_numkeys, skipped_count = 0;
    char count[24], condition[40];
    bool expects_missing = is_strict(wait) && wait->takes_locks && !wait->pops_all;
    size_t first = expects_missing || wait->state == VERIFYING ? wait->chosen : 0;
    size_t end = spec->has_numkeys && !wait->pops_all ? wait->chosen + 1 : spec->key_count;
    if (expects_missing) skipped_count = list_keys(wait, 0, first, skipped);
    argc += list_keys(wait, first, end, argv + argc);
    argv[0] = (struct kw_arg){spec->name, strlen(spec->name)};
    if (spec->has_numkeys) argv[1] = (struct kw_arg){count, (size_t)snprintf(count, sizeof(count), "%zu", argc - 2)};
    for (size_t i = 0; i < spec->tail_count; i++) argv[argc++] = spec->tail[i];
    if (wait->state == VERIFYING)
        argv[argc++] = (struct kw_arg){
            condition, (size_t)snprintf(condition, sizeof(condition), "KW.VERSION:%lld", wait->version)};
    bool has_started = start_pop(wait, &(struct kw_shared_pop_command){argv, skipped, argc, skipped_count});
    kw_free(skipped);
    if (!has_started) return;
    if (wait->client->pipeline) wait->client->pipeline->blocked = false;
    wait->state = POPPING;
    wait->stalled_us = 0;
}

/* Returns true if each key in the range has a new enough answer. Otherwise, requests those that are missing. */
static bool has_answers(struct wait *wait, size_t first, size_t end) {
    bool complete = true;
    for (size_t i = first; i < end; i++) {
        complete &= kw_tracked_keys_refresh(wait->sources[i].key, wait->since);
        wait->failed |= wait->sources[i].key->failed_us != 0;
    }
    return complete;
}

/*
 * Returns true for a new command that must run once before it blocks. Only a node can check arguments such as the
 * directions of BLMOVE. And an explicitly strict client must be rejected at once if the cluster cannot take locks.
 */
static bool needs_first_pop(const struct wait *wait) {
    if (wait->tried || wait->failed_pops > 0) return false;
    if (is_strict(wait) && !wait->may_degrade && !wait->scheduler->worker->server->may_lock) return true;
    return wait->spec.shape == KW_SHAPE_SAME && wait->spec.tail_count > 0;
}

/* Pops from the first key, or else from all of them. Returns false if all keys have other types. */
static bool pop_without_peek(struct wait *wait, bool pops_all) {
    size_t first = 0;
    while (first < wait->spec.source_count && has_other_type(wait, wait->sources[first].key)) first++;
    if (first == wait->spec.source_count) return false;
    wait->chosen = first;
    wait->state = WAITING;
    wait->takes_locks = wait->pops_all = pops_all;
    wait->attempt_us = now_us(wait);
    pop(wait);
    return true;
}

/* Handles a waiter none of whose keys is known to exist. */
static void wait_for_elements(struct wait *wait, bool is_known) {
    wait->stalled_us = 0;
    if (!wait->tried && !has_answers(wait, 0, wait->spec.source_count)) return;
    if (needs_first_pop(wait) && pop_without_peek(wait, is_strict(wait) && !wait->may_degrade)) return;
    wait->queued = wait->tried = true;
    if (is_known) wait->failed_pops = 0; /* a failed pop has discarded the answer for its key */
}

/* Returns false if a transaction on all keys might wait for a shard that the client can do without. */
static bool has_all_shards(const struct wait *wait) {
    for (size_t i = 0; wait->may_degrade && i < wait->spec.source_count; i++) {
        uint64_t since_us = wait->sources[i].key->awaited_us;
        if (since_us && now_us(wait) - since_us >= STALL_US / 2) return false;
    }
    return true;
}

/* Returns true if a waiter that has peeked at its chosen key can pop from it now. */
static bool is_verified(struct wait *wait) {
    if (wait->state == PEEKED) {
        bool skips = skips_other_slots(wait);
        bool may_verify = wait->version && (wait->failed_pops < MAX_FAILED_POPS || wait->is_degraded);
        /* An element that keeps moving between the keys could escape every pop that leaves one out. */
        wait->pops_all = is_strict(wait) && wait->failed_pops >= MAX_FAILED_POPS && has_all_shards(wait);
        wait->takes_locks = wait->pops_all || (skips && (is_strict(wait) || !may_verify));
        if (!skips || wait->takes_locks) return true;
        /* A script that still holds the chosen key may not have locked an earlier one yet. */
        if (wait->saw_locks && !has_answers(wait, wait->chosen, wait->chosen + 1)) return false;
        wait->state = VERIFYING;
        require_new_answers(wait);
    }
    return has_answers(wait, 0, wait->chosen);
}

static void drive_pop(struct wait *wait) {
    size_t first = 0;
    bool is_known = true;
    wait->failed = false;
    for (; first < wait->spec.source_count && !is_ready(wait, wait->sources[first].key); first++) {
        is_known &= wait->sources[first].key->answered != 0;
        wait->failed |= wait->sources[first].key->failed_us != 0;
    }
    if (first != wait->chosen) wait->state = WAITING;
    if (first == wait->spec.source_count) {
        wait_for_elements(wait, is_known);
        return;
    }
    struct kw_tracked_key *key = wait->sources[first].key;
    if (wait->state != WAITING) {
        if (is_verified(wait) && !poll_disconnected(wait)) pop(wait);
    } else if (!is_known) {
        return;
    } else if (must_yield(wait, key->length, key->claimed)) {
        wait->queued = true;
    } else if (now_us(wait) >= wait->retry_us) {
        wait->attempt_us = now_us(wait);
        peek(wait, first);
        require_new_answers(wait);
    }
    /* A waiter that is stuck on another key does not hold up the younger ones. */
    if (!wait->failed_us || now_us(wait) - wait->failed_us < STALL_US) key->claimed += wait->spec.wanted;
}

/*
 * Returns true if all keys were empty at one moment after the query `since`. Otherwise, requests the answers that can
 * prove it. Separate answers do not, because an element that moves between the keys can escape them. So each key needs
 * one from before that moment and one from after it, and its node must have reported no change in between.
 */
static bool were_all_empty(struct wait *wait) {
    bool is_quiet = true;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        const struct kw_tracked_key *key = wait->sources[i].key;
        is_quiet &= key->quiet_tracker_id && !is_ready(wait, key);
    }
    for (size_t i = 0; is_quiet && i < wait->spec.source_count; i++)
        wait->since = MAX(wait->since, wait->sources[i].key->quiet_since);
    return has_answers(wait, 0, wait->spec.source_count) && is_quiet;
}

/* If the keys keep changing, a transaction on all of them ends the wait. */
static void time_out_pop(struct wait *wait) {
    bool gives_up = false;
    for (size_t i = 0; wait->may_degrade && i < wait->spec.source_count; i++)
        gives_up |= is_outage(wait, wait->sources[i].key, wait->sources[i].key->awaited_us);
    wait->failed = false;
    if (gives_up || were_all_empty(wait)) {
        finish_empty(wait);
    } else if (now_us(wait) - wait->spec.deadline_us >= STALL_US && has_all_shards(wait)) {
        if (!pop_without_peek(wait, true)) finish_empty(wait);
    } else {
        drive_pop(wait);
    }
}

/* ---- Streams */

enum { CLAIM_POLL_US = 100 * 1000, POLL_US_PER_STREAM = 10 };

/* The lookups of dispatch/last_ids.h are among the earlier requests, and have replaced `$` in the client's frame. */
static void await_earlier_requests(struct wait *wait) {
    const struct kw_pipeline *pipeline = wait->client->pipeline;
    if (pipeline && pipeline->queue_head != wait->client) return;
    struct kw_arg *argv;
    size_t count = wait->spec.key_count, argc = kw_request_args(wait->client, &argv);
    for (size_t i = 0; argc > count && i < count; i++) kw_xread_set_id(wait->spec.streams, i, argv[argc - count + i]);
    kw_free(argv);
    if (wait->spec.deadline_us != UINT64_MAX) wait->spec.deadline_us += now_us(wait) - wait->client->start_us;
    wait->state = WAITING;
}

static void begin_round(struct wait *wait) {
    require_new_answers(wait);
    for (size_t i = 0; i < wait->spec.source_count; i++) wait->sources[i].answered = wait->sources[i].key->answered;
    if (wait->tried) kw_xread_set_blocked(wait->spec.streams);
    wait->state = READING;
    wait->is_degraded = false;
    kw_stream_round_begin(&wait->round, is_strict(wait), now_us(wait) >= wait->spec.deadline_us);
    wait->scheduler->waits_due |= kw_stream_round_advance(&wait->round);
}

/* Notes which streams have kept the round from being atomic. Returns true if one of them stays unavailable. */
static bool record_obstructions(const struct wait *wait) {
    bool is_lasting = false;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        struct kw_tracked_key *key = wait->sources[i].key;
        if (!wait->round.is_obstructed || !kw_xread_is_unavailable(wait->spec.streams, i)) {
            key->obstructed_us = 0;
            continue;
        }
        if (!key->obstructed_us) key->obstructed_us = wait->round.started_us;
        key->kept_until_us = now_us(wait) + KEEP_STREAMS_US; /* so that the client's next command need not wait */
        is_lasting |= is_outage(wait, key, key->obstructed_us);
    }
    return is_lasting;
}

/* Returns true once the round has ended. An atomic one continues without the streams that stay unavailable. */
static bool advance_round(struct wait *wait) {
    if (!kw_stream_round_advance(&wait->round)) return false;
    if (!wait->round.is_atomic || !record_obstructions(wait)) return true;
    kw_stream_round_begin(&wait->round, false, false);
    return kw_stream_round_advance(&wait->round);
}

/* Returns true if the round has completed the command. */
static bool end_round(struct wait *wait) {
    wait->state = WAITING;
    wait->is_degraded = !wait->round.is_atomic;
    if (wait->round.end == KW_XREAD_REPLY) {
        finish_wait(wait, &wait->round.reply);
        return true;
    }
    wait->failed = wait->round.end == KW_XREAD_INCOMPLETE;
    if (wait->failed) {
        wait->retry_us = wait->reread_us = now_us(wait) + POLL_US + wait->spec.key_count * POLL_US_PER_STREAM;
    } else if (!is_outdated(wait)) {
        wait->tried = true;
        wait->empty_us = wait->round.started_us;
        wait->reread_us = now_us(wait) + (kw_xread_claims(wait->spec.streams) ? CLAIM_POLL_US : KW_TRACKED_RECHECK_US);
    }
    return false;
}

/*
 * A key is queried again after each change, and the node reports the next change from then on. A peek follows that
 * query on its connection. A transaction could overtake it and miss an entry in between, so it waits for the answer.
 */
static bool has_changed(const struct wait *wait, const struct kw_wait_source *source) {
    return wait->round.ran_transaction ? source->key->answered > source->answered : source->key->sent > wait->since;
}

static void drive_streams(struct wait *wait) {
    bool is_due = now_us(wait) >= wait->reread_us;
    for (size_t i = 0; i < wait->spec.source_count && !is_due; i++) is_due = has_changed(wait, &wait->sources[i]);
    if (is_due && now_us(wait) >= wait->retry_us && !poll_disconnected(wait)) begin_round(wait);
}

/* ---- Event loop */

/* Returns true if no reply is outstanding, so that the wait can end. */
static bool is_idle(const struct wait *wait) {
    return wait->pending == 0 && wait->state != POPPING && wait->state != READING && wait->state != BEHIND;
}

/* The report of a write can arrive after the deadline, although the write was in time. A strict client looks again. */
static void time_out_strictly(struct wait *wait) {
    if (!wait->is_closing) require_new_answers(wait);
    wait->is_closing = true;
    if (wait->empty_us >= wait->spec.deadline_us) {
        finish_empty(wait);
    } else if (!wait->spec.streams) {
        time_out_pop(wait);
    } else if (now_us(wait) >= wait->retry_us && !poll_disconnected(wait)) {
        begin_round(wait);
    }
}

static void drive(struct wait *wait) {
    if (wait->state == BEHIND) await_earlier_requests(wait);
    if (wait->state == READING && advance_round(wait) && end_round(wait)) return;
    if (!is_idle(wait)) {
        if (!wait->spec.streams) wait->sources[wait->chosen].key->claimed += wait->spec.wanted;
        return;
    }
    if (!wait->failed) {
        wait->failed_us = 0;
    } else if (!wait->failed_us) {
        wait->failed_us = now_us(wait);
    }

    bool is_late = wait->tried && now_us(wait) >= wait->spec.deadline_us;
    bool is_canceled = wait->spec.source_count > 0 && (is_disconnected(wait) || wait->spec.deadline_us == 0);
    if (is_canceled || (is_late && !is_strict(wait))) {
        finish_empty(wait);
    } else if (is_outdated(wait)) {
        save_position(wait);
        finish_wait(wait, NULL);
    } else if (wait->failed && now_us(wait) - wait->failed_us > kw_request_timeout_us(wait->scheduler->worker)) {
        finish_unreachable(wait);
    } else if (is_late) {
        time_out_strictly(wait);
    } else if (wait->spec.streams) {
        drive_streams(wait);
    } else {
        drive_pop(wait);
        if (wait->queued) join_queues(wait);
    }
}

static void wake(struct wait *wait) {
    struct wait_list *awake = &wait->scheduler->waits->awake;
    if (wait->is_awake) return;
    wait->is_awake = true;
    struct wait *older = TAILQ_LAST(awake, wait_list);
    while (older && older->ticket > wait->ticket) older = TAILQ_PREV(older, wait_list, awake_entry);
    if (older)
        TAILQ_INSERT_AFTER(awake, older, wait, awake_entry);
    else
        TAILQ_INSERT_HEAD(awake, wait, awake_entry);
}

/* Wakes a client that pops. Returns how many of the key's `length` elements that leaves for the younger ones. */
static uint64_t wake_for_elements(struct wait *wait, uint64_t length) {
    wake(wait);
    if (wait->failed) return length;       /* it is stuck on another key */
    if (!wait->spec.has_numkeys) return 0; /* moves are served one at a time */
    return length - MIN(length, wait->spec.wanted);
}

/* Wakes the readers of a stream that has changed, or the oldest clients that the key has elements for. */
static void wake_for_key(struct kw_tracked_key *key) {
    bool wakes_readers = key->readers > 0 && (key->woken != key->sent || key->woken_answered != key->answered);
    bool can_pop = key->type == KW_TRACKED_LIST || key->type == KW_TRACKED_ZSET;
    uint64_t left = can_pop ? key->length : 0;
    key->woken = key->sent;
    key->woken_answered = key->answered;
    for (struct kw_wait_source *at = TAILQ_FIRST(&key->sources); at; at = TAILQ_NEXT(at, entry)) {
        if (!wakes_readers && left == 0) return;
        if (at->wait->spec.streams) {
            if (wakes_readers) wake(at->wait);
        } else if (left > 0 && is_ready(at->wait, key)) {
            left = wake_for_elements(at->wait, left);
        }
    }
}

static void wake_waiters(struct kw_txn_waits *waits, uint64_t now) {
    for (struct kw_tracked_key *key = LIST_FIRST(&waits->keys.all); key; key = LIST_NEXT(key, entry)) {
        /* They must join the queue on a new connection in their order. */
        if (key->users > 1 && key->woken_tracker_id != key->tracker_id) waits->scan_us = 0;
        key->woken_tracker_id = key->tracker_id;
        wake_for_key(key);
    }
    if (now < waits->scan_us) return;
    waits->scan_us = UINT64_MAX;
    TAILQ_INIT(&waits->awake);
    for (struct wait *wait = TAILQ_FIRST(&waits->queue); wait; wait = TAILQ_NEXT(wait, entry)) {
        wait->is_awake = false;
        wake(wait);
    }
}

/* Returns true if only a change of one of its keys, or a deadline, can give the waiter something to do. */
static bool can_sleep(const struct wait *wait) {
    if (!wait->tried || wait->is_closing || wait->state != WAITING) return false;
    if (!wait->queued && !wait->spec.streams) return false;
    bool is_retrying = wait->failed || wait->failed_pops > 0 || wait->retry_us > now_us(wait);
    return !is_retrying && !is_disconnected(wait);
}

static void put_to_sleep(struct kw_txn_waits *waits, struct wait *wait) {
    TAILQ_REMOVE(&waits->awake, wait, awake_entry);
    wait->is_awake = false;
    uint64_t due_us = wait->spec.deadline_us;
    if (wait->spec.streams) due_us = MIN(due_us, wait->reread_us);
    /* A scan visits every waiter, so scans become rarer as their number grows. */
    uint64_t earliest_us = now_us(wait) + waits->count * SCAN_US;
    waits->scan_us = MIN(waits->scan_us, MAX(due_us, earliest_us));
}

uint64_t kw_txn_wait_drive(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_waits *waits = scheduler->waits;
    struct wait *next;
    scheduler->waits_due = false;
    if (!waits) return UINT64_MAX;
    (void)kw_tracked_keys_query(&waits->keys); /* a node must track a stream before it is read */
    wake_waiters(waits, kw_worker_now_us(scheduler->worker));
    for (struct wait *wait = TAILQ_FIRST(&waits->awake); wait; wait = next) {
        next = TAILQ_NEXT(wait, awake_entry);
        drive(wait);
    }
    kw_shared_pop_start_all(&waits->pops, scheduler->worker);
    uint64_t due_us = kw_tracked_keys_query(&waits->keys);
    for (struct wait *wait = TAILQ_FIRST(&waits->awake); wait; wait = next) {
        next = TAILQ_NEXT(wait, awake_entry);
        if (wait->state == BEHIND) due_us = MIN(due_us, now_us(wait) + POLL_US);
        if (wait->state == READING && wait->round.wake_us > now_us(wait)) due_us = MIN(due_us, wait->round.wake_us);
        if (!is_idle(wait)) continue;
        if (wait->tried && wait->client->pipeline) wait->client->pipeline->blocked = true;
        if (wait->retry_us > now_us(wait)) due_us = MIN(due_us, wait->retry_us);
        if (can_sleep(wait)) {
            put_to_sleep(waits, wait);
        } else if (wait->tried && !wait->is_closing) {
            due_us = MIN(due_us, wait->spec.deadline_us);
        }
    }
    return MIN(waits->scan_us, due_us);
}

static struct wait *oldest_wait(const struct kw_worker *worker) {
    if (!worker->txn || !worker->txn->waits) return NULL;
    return TAILQ_FIRST(&worker->txn->waits->queue);
}

bool kw_txn_wait_unblock(struct kw_worker *worker, uint64_t client_id, bool error) {
    struct wait *wait = oldest_wait(worker);
    while (wait && !(wait->client->pipeline && wait->client->pipeline->id == client_id)) wait = TAILQ_NEXT(wait, entry);
    if (!wait || wait->state == POPPING || wait->state == BEHIND || wait->spec.source_count == 0) return false;
    wait->spec.deadline_us = 0;
    wait->tried = true;
    wait->unblocked = error;
    wake(wait);
    wait->scheduler->waits_due = true;
    return true;
}

bool kw_txn_wait_rewind(struct kw_worker *worker, struct kw_request *client, struct kw_str *command) {
    struct wait *wait = oldest_wait(worker);
    while (wait && wait->client != client) wait = TAILQ_NEXT(wait, entry);
    if (!wait || !is_idle(wait) || !wait->tried || now_us(wait) >= wait->spec.deadline_us) return false;
    save_position(wait);
    client->delivery.is_silent = true;
    kw_blocking_rewind(worker, client, command);
    finish_empty(wait);
    return true;
}

void kw_txn_wait_tick(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_waits *waits = scheduler->waits;
    if (!waits) return;
    for (struct wait *wait = TAILQ_FIRST(&waits->queue); wait; wait = TAILQ_NEXT(wait, entry)) {
        bool must_close = is_idle(wait) && wait->client->pipeline && wait->client->pipeline->leaving;
        if (must_close) kw_pipeline_client.close(wait->client->pipeline);
        scheduler->waits_due = true;
    }
    waits->scan_us = 0;
    kw_tracked_keys_tick(&waits->keys);
}

/* ---- Setup */

/* Each key is tracked, and can have a query in flight. Each of the three has a copy of its name. */
static size_t estimate_kib(const struct kw_txn_wait_spec *spec) {
    size_t per_key = sizeof(struct kw_wait_source) + sizeof(struct kw_tracked_key) + sizeof(struct kw_request);
    size_t bytes = sizeof(struct wait);
    for (size_t i = 0; i < spec->source_count; i++) bytes += per_key + 3 * spec->keys[i].len;
    return bytes / 1024 + 1;
}

void kw_txn_wait_start(struct kw_worker *worker, struct kw_request *client, const struct kw_txn_wait_spec *spec) {
    KW_ASSERT(client->is_async);
    struct kw_txn_scheduler *scheduler = kw_txn_setup_scheduler(worker);
    struct wait *wait = kw_calloc(1, sizeof(*wait) + spec->source_count * sizeof(*wait->sources));
    if (!scheduler->waits) {
        scheduler->waits = kw_calloc(1, sizeof(*scheduler->waits));
        scheduler->waits->keys.scheduler = scheduler;
        scheduler->waits->last_ticket = kw_random_u64() >> 2;
        TAILQ_INIT(&scheduler->waits->queue);
        TAILQ_INIT(&scheduler->waits->awake);
    }
    wait->scheduler = scheduler;
    wait->client = client;
    wait->member = (struct kw_shared_pop_member){.client = client, .on_reply = on_shared_pop};
    wait->may_degrade = !client->pipeline || !kw_consistency_is_explicit(client->pipeline);
    wait->tried = client->blocking.has_blocked;
    client->blocking.wait_kib = MIN(estimate_kib(spec), 0xffffff) & 0xffffff;
    wait->ticket = ++scheduler->waits->last_ticket;
    kw_args_add(&wait->args, spec->keys, spec->key_count);
    kw_args_add(&wait->args, spec->tail, spec->tail_count);
    wait->spec = *spec;
    wait->spec.keys = wait->args.argv;
    wait->spec.tail = wait->args.argv + spec->key_count;
    for (size_t i = 0; i < spec->source_count; i++) {
        struct kw_tracked_key *key = kw_tracked_keys_get(&scheduler->waits->keys, &spec->keys[i]);
        wait->sources[i] = (struct kw_wait_source){.wait = wait, .key = key};
        TAILQ_INSERT_TAIL(&key->sources, &wait->sources[i], entry);
        key->readers += spec->streams != NULL;
    }
    wait->round = (struct kw_stream_round){.keys = &scheduler->waits->keys,
                                           .client = client,
                                           .streams = spec->streams,
                                           .blocks = spec->source_count > 0,
                                           .may_degrade = wait->may_degrade};
    if (!spec->streams)
        require_new_answers(wait);
    else if (!wait->round.blocks)
        begin_round(wait);
    else if (client->pipeline && client->pipeline->queue_head != client)
        wait->state = BEHIND;
    TAILQ_INSERT_TAIL(&scheduler->waits->queue, wait, entry);
    scheduler->waits->count++;
    wake(wait);
    scheduler->waits_due = true;
}

void kw_txn_wait_deinit(struct kw_txn_scheduler *scheduler) {
    if (!scheduler->waits) return;
    KW_ASSERT(!TAILQ_FIRST(&scheduler->waits->queue));
    kw_tracked_keys_deinit(&scheduler->waits->keys);
    kw_free(scheduler->waits);
}
