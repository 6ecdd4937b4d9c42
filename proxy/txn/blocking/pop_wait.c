/*
 *   WAITING -> PEEKED -> VERIFYING -> POPPING -> done
 *
 * A waiter peeks at the first of its keys that exists, to find out whether older clients leave it an element. It then
 * verifies that the earlier keys are empty, and pops. It returns to WAITING if anything has changed.
 *
 * A strict client replaces VERIFYING with a transaction that locks the earlier keys, and that it shares with others.
 */
#include "proxy/txn/blocking/pop_wait.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/txn/wire/error.h"
#include "proxy/core/request.h"
#include "proxy/request/blocking/requeue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/durable/level.h"
#include "proxy/txn/blocking/shared_pop.h"
#include "proxy/txn/blocking/tracked_keys.h"
#include "proxy/txn/jobs/job.h"
#include "proxy/txn/placement/advice.h"
#include "proxy/upstream/link.h"

enum {
    STALL_US = 100 * 1000, /* clients that make no progress for this long can be overtaken */
    MAX_FAILED_POPS = 3,   /* before a pop locks the earlier keys */
};

struct query {
    struct kw_internal_call call;
    struct kw_waiter *wait;
    size_t source;
};

/* ---- Peeking */

/* Sends a command to the node that tracks the key. `on_reply` gets a lost reply if that is not possible. */
static void send_query(struct kw_waiter *wait, size_t source, struct kw_str *frame,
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

/*
 * Returns true if the waiter must not pop at the same time as the older clients, which want `ahead` elements. Its pop
 * may reach the node first, so it must leave enough for them. Moves and batches are served one at a time once they have
 * blocked, so that their elements keep their order.
 */
static bool must_yield(const struct kw_waiter *wait, uint64_t length, uint64_t ahead) {
    if (ahead == 0) return false;
    bool keeps_order = wait->queued && (!wait->spec.has_numkeys || wait->spec.wanted > 1);
    return keeps_order || ahead + wait->spec.wanted > length;
}

static void on_peeked(struct kw_internal_call *own, char *text, size_t len) {
    struct query *query = KW_CONTAINER_OF(own, struct query, call);
    struct kw_waiter *wait = query->wait;
    struct kw_tracked_key *key = wait->sources[query->source].key;
    struct kw_resp_reader reply = kw_resp_reader_over(text ? text : "", text ? len : 0);
    (void)kw_resp_take_array(&reply);
    long long length = kw_resp_take_integer(&reply), ahead = kw_resp_take_integer(&reply);
    wait->version = kw_resp_take_integer(&reply);
    wait->saw_locks = kw_resp_take_integer(&reply) != 0;
    if (ahead != wait->ahead || !wait->stalled_us) wait->stalled_us = kw_waiter_now_us(wait);
    wait->ahead = ahead;
    if (reply.failed) {
        wait->state = KW_WAITER_PEEKED; /* without a version, the pop takes locks and reports any error */
    } else if (length == 0) {
        kw_tracked_keys_forget(key);
    } else if (must_yield(wait, (uint64_t)length, (uint64_t)ahead) &&
               kw_waiter_now_us(wait) - wait->stalled_us < STALL_US) {
        wait->queued = true;
        wait->retry_us = kw_waiter_now_us(wait) + KW_WAITER_POLL_US;
    } else {
        wait->state = KW_WAITER_PEEKED;
    }
    if (length > 0) key->length = (uint64_t)length;
    finish_query(query, text);
}

static void peek(struct kw_waiter *wait, size_t source) {
    struct kw_str frame = {0};
    if (source != wait->chosen) wait->stalled_us = 0;
    wait->chosen = source;
    kw_resp_command(&frame, "KW.QUEUE PEEK %llu %.*s", (unsigned long long)wait->ticket,
                    KW_ARG(wait->spec.keys[source]));
    send_query(wait, source, &frame, on_peeked);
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
static void reshape(const struct kw_waiter *wait, struct kw_str *reply) {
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
static bool push_back(const struct kw_waiter *wait, const struct kw_str *reply) {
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
static void sample_keys(const struct kw_waiter *wait) {
    struct kw_txn_program program = {0};
    struct kw_txn_summary summary = {.attempts = wait->failed_pops + 1, .ran = true};
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        kw_txn_program_add_key(&program, wait->spec.keys[i])->declared = true;
        summary.distributed |= wait->sources[i].key->tracker_id != wait->sources[0].key->tracker_id;
    }
    kw_txn_advice_sample(wait->scheduler->worker, &program, &summary, kw_waiter_now_us(wait) - wait->attempt_us);
    kw_txn_program_deinit(&program);
}

bool kw_pop_wait_is_ready(const struct kw_waiter *wait, const struct kw_tracked_key *key) {
    if (!wait->tried) return key->type != KW_TRACKED_NONE;
    return key->type == (strcmp(wait->spec.name, "ZMPOP") == 0 ? KW_TRACKED_ZSET : KW_TRACKED_LIST);
}

static bool has_other_type(const struct kw_waiter *wait, const struct kw_tracked_key *key) {
    return key->type != KW_TRACKED_NONE && !kw_pop_wait_is_ready(wait, key);
}

static void on_popped(void *ctx, struct kw_str *reply) {
    struct kw_waiter *wait = ctx;
    struct kw_tracked_key *key = wait->sources[wait->chosen].key;
    if (kw_waiter_is_strict(wait) && wait->may_degrade && wait->takes_locks &&
        kw_txn_error_lacks_locks(reply->data, reply->len)) {
        wait->is_degraded = true;
        wait->state = KW_WAITER_WAITING;
        return;
    }
    /* The key is probably empty now, so the next waiter need not peek at it. */
    if (is_nil(reply) || key->length <= wait->spec.wanted) kw_tracked_keys_forget(key);
    if (is_nil(reply)) {
        if (wait->pops_all) wait->empty_us = wait->attempt_us;
        wait->state = KW_WAITER_WAITING;
        wait->failed_pops++;
        wait->queued = true; /* so that it does not lose to a newer client again */
        return;
    }
    reshape(wait, reply);
    if (wait->spec.has_numkeys && !wait->takes_locks) sample_keys(wait);
    if (kw_waiter_poll_disconnected(wait) && push_back(wait, reply))
        kw_waiter_finish_empty(wait); /* a client that has closed only its sending side can still read a reply */
    else
        kw_waiter_finish(wait, reply);
}

void kw_pop_wait_on_shared_reply(struct kw_shared_pop_member *member, struct kw_str *reply) {
    struct kw_waiter *wait = KW_CONTAINER_OF(member, struct kw_waiter, member);
    wait->scheduler->waits_due = true;
    if (reply) {
        kw_waiter_record_write(wait);
        on_popped(wait, reply);
        return;
    }
    kw_tracked_keys_forget(wait->sources[wait->chosen].key);
    wait->state = KW_WAITER_WAITING;
    wait->queued = true;
}

/* A client with CLIENT TRACKING needs its own connection, and a COUNT may be invalid. */
static bool can_share_pop(const struct kw_waiter *wait) {
    const struct kw_pipeline *pipeline = wait->client->pipeline;
    if (!pipeline || pipeline->tracking || pipeline->no_touch || wait->client->replay.is_outdated) return false;
    return kw_waiter_is_strict(wait) && wait->takes_locks && wait->spec.has_numkeys && wait->spec.tail_count == 1;
}

/* Returns false if the waiter must try again after the transaction of other clients. */
static bool start_pop(struct kw_waiter *wait, const struct kw_shared_pop_command *command) {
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
static bool skips_other_slots(const struct kw_waiter *wait) {
    for (size_t i = 0; i < wait->chosen; i++) {
        if (wait->sources[i].key->slot != wait->sources[wait->chosen].key->slot) return true;
    }
    return false;
}

/* Copies the keys in this range, except for the sources of another type. Returns their number. */
static size_t list_keys(const struct kw_waiter *wait, size_t first, size_t end, struct kw_arg *keys) {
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
static void pop(struct kw_waiter *wait) {
    const struct kw_txn_wait_spec *spec = &wait->spec;
    struct kw_arg *skipped = kw_calloc(3 + 2 * spec->key_count + spec->tail_count, sizeof(*skipped));
    struct kw_arg *argv = skipped + spec->key_count;
    size_t argc = 1 + spec->has_numkeys, skipped_count = 0;
    char count[24], condition[40];
    bool expects_missing = kw_waiter_is_strict(wait) && wait->takes_locks && !wait->pops_all;
    size_t first = expects_missing || wait->state == KW_WAITER_VERIFYING ? wait->chosen : 0;
    size_t end = spec->has_numkeys && !wait->pops_all ? wait->chosen + 1 : spec->key_count;
    if (expects_missing) skipped_count = list_keys(wait, 0, first, skipped);
    argc += list_keys(wait, first, end, argv + argc);
    argv[0] = (struct kw_arg){spec->name, strlen(spec->name)};
    if (spec->has_numkeys) argv[1] = (struct kw_arg){count, (size_t)snprintf(count, sizeof(count), "%zu", argc - 2)};
    for (size_t i = 0; i < spec->tail_count; i++) argv[argc++] = spec->tail[i];
    if (wait->state == KW_WAITER_VERIFYING)
        argv[argc++] = (struct kw_arg){
            condition, (size_t)snprintf(condition, sizeof(condition), "KW.VERSION:%lld", wait->version)};
    bool has_started = start_pop(wait, &(struct kw_shared_pop_command){argv, skipped, argc, skipped_count});
    kw_free(skipped);
    if (!has_started) return;
    if (wait->client->pipeline) wait->client->pipeline->blocked = false;
    wait->state = KW_WAITER_POPPING;
    wait->stalled_us = 0;
}

/* Returns true if each key in the range has a new enough answer. Otherwise, requests those that are missing. */
static bool has_answers(struct kw_waiter *wait, size_t first, size_t end) {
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
static bool needs_first_pop(const struct kw_waiter *wait) {
    if (wait->tried || wait->failed_pops > 0) return false;
    if (kw_waiter_is_strict(wait) && !wait->may_degrade && !wait->scheduler->worker->server->may_lock) return true;
    return wait->spec.shape == KW_SHAPE_SAME && wait->spec.tail_count > 0;
}

/* Pops from the first key, or else from all of them. Returns false if all keys have other types. */
static bool pop_without_peek(struct kw_waiter *wait, bool pops_all) {
    size_t first = 0;
    while (first < wait->spec.source_count && has_other_type(wait, wait->sources[first].key)) first++;
    if (first == wait->spec.source_count) return false;
    wait->chosen = first;
    wait->state = KW_WAITER_WAITING;
    wait->takes_locks = wait->pops_all = pops_all;
    wait->attempt_us = kw_waiter_now_us(wait);
    pop(wait);
    return true;
}

/* Handles a waiter none of whose keys is known to exist. */
static void wait_for_elements(struct kw_waiter *wait, bool is_known) {
    wait->stalled_us = 0;
    if (!wait->tried && !has_answers(wait, 0, wait->spec.source_count)) return;
    if (needs_first_pop(wait) && pop_without_peek(wait, kw_waiter_is_strict(wait) && !wait->may_degrade)) return;
    wait->queued = wait->tried = true;
    if (is_known) wait->failed_pops = 0; /* a failed pop has discarded the answer for its key */
}

/* Returns false if a transaction on all keys might wait for a shard that the client can do without. */
static bool has_all_shards(const struct kw_waiter *wait) {
    for (size_t i = 0; wait->may_degrade && i < wait->spec.source_count; i++) {
        uint64_t since_us = wait->sources[i].key->awaited_us;
        if (since_us && kw_waiter_now_us(wait) - since_us >= STALL_US / 2) return false;
    }
    return true;
}

/* Returns true if a waiter that has peeked at its chosen key can pop from it now. */
static bool is_verified(struct kw_waiter *wait) {
    if (wait->state == KW_WAITER_PEEKED) {
        bool skips = skips_other_slots(wait);
        bool may_verify = wait->version && (wait->failed_pops < MAX_FAILED_POPS || wait->is_degraded);
        /* An element that keeps moving between the keys could escape every pop that leaves one out. */
        wait->pops_all = kw_waiter_is_strict(wait) && wait->failed_pops >= MAX_FAILED_POPS && has_all_shards(wait);
        wait->takes_locks = wait->pops_all || (skips && (kw_waiter_is_strict(wait) || !may_verify));
        if (!skips || wait->takes_locks) return true;
        /* A script that still holds the chosen key may not have locked an earlier one yet. */
        if (wait->saw_locks && !has_answers(wait, wait->chosen, wait->chosen + 1)) return false;
        wait->state = KW_WAITER_VERIFYING;
        kw_waiter_require_new_answers(wait);
    }
    return has_answers(wait, 0, wait->chosen);
}

void kw_pop_wait_drive(struct kw_waiter *wait) {
    size_t first = 0;
    bool is_known = true;
    wait->failed = false;
    for (; first < wait->spec.source_count && !kw_pop_wait_is_ready(wait, wait->sources[first].key); first++) {
        is_known &= wait->sources[first].key->answered != 0;
        wait->failed |= wait->sources[first].key->failed_us != 0;
    }
    if (first != wait->chosen) wait->state = KW_WAITER_WAITING;
    if (first == wait->spec.source_count) {
        wait_for_elements(wait, is_known);
        return;
    }
    struct kw_tracked_key *key = wait->sources[first].key;
    if (wait->state != KW_WAITER_WAITING) {
        if (is_verified(wait) && !kw_waiter_poll_disconnected(wait)) pop(wait);
    } else if (!is_known) {
        return;
    } else if (must_yield(wait, key->length, key->claimed)) {
        wait->queued = true;
    } else if (kw_waiter_now_us(wait) >= wait->retry_us) {
        wait->attempt_us = kw_waiter_now_us(wait);
        peek(wait, first);
        kw_waiter_require_new_answers(wait);
    }
    /* A waiter that is stuck on another key does not hold up the younger ones. */
    if (!wait->failed_us || kw_waiter_now_us(wait) - wait->failed_us < STALL_US) key->claimed += wait->spec.wanted;
}

/*
 * Returns true if all keys were empty at one moment after the query `since`. Otherwise, requests the answers that can
 * prove it. Separate answers do not, because an element that moves between the keys can escape them. So each key needs
 * one from before that moment and one from after it, and its node must have reported no change in between.
 */
static bool were_all_empty(struct kw_waiter *wait) {
    bool is_quiet = true;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        const struct kw_tracked_key *key = wait->sources[i].key;
        is_quiet &= key->quiet_tracker_id && !kw_pop_wait_is_ready(wait, key);
    }
    for (size_t i = 0; is_quiet && i < wait->spec.source_count; i++)
        wait->since = MAX(wait->since, wait->sources[i].key->quiet_since);
    return has_answers(wait, 0, wait->spec.source_count) && is_quiet;
}

void kw_pop_wait_time_out(struct kw_waiter *wait) {
    bool gives_up = false;
    for (size_t i = 0; wait->may_degrade && i < wait->spec.source_count; i++)
        gives_up |= kw_waiter_is_outage(wait, wait->sources[i].key, wait->sources[i].key->awaited_us);
    wait->failed = false;
    if (gives_up || were_all_empty(wait)) {
        kw_waiter_finish_empty(wait);
    } else if (kw_waiter_now_us(wait) - wait->spec.deadline_us >= STALL_US && has_all_shards(wait)) {
        if (!pop_without_peek(wait, true)) kw_waiter_finish_empty(wait);
    } else {
        kw_pop_wait_drive(wait);
    }
}
