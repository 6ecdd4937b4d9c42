/*
 * Drives a worker's blocking pops and stream reads across slots, at the end of each loop iteration. An unreachable
 * shard causes a TIMEOUT error.
 *
 * A waiter that has nothing to do sleeps. A key wakes only as many as its elements can serve. A periodic scan wakes all
 * of them, to handle timeouts, disconnects and failures.
 */
#include "proxy/txn/blocking/wait.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/random.h"
#include "proxy/core/consistency.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/txn/blocking/pop_wait.h"
#include "proxy/txn/blocking/shared_pop.h"
#include "proxy/txn/blocking/stream_wait.h"
#include "proxy/txn/blocking/tracked_keys.h"
#include "proxy/txn/jobs/setup.h"

enum { SCAN_US = 5 }; /* between scans for timeouts, for each waiter */

/* ---- Event loop */

/* Returns true if no reply is outstanding, so that the wait can end. */
static bool is_idle(const struct kw_waiter *wait) {
    return wait->pending == 0 && wait->state != KW_WAITER_POPPING && wait->state != KW_WAITER_READING &&
           wait->state != KW_WAITER_BEHIND;
}

/* The report of a write can arrive after the deadline, although the write was in time. A strict client looks again. */
static void time_out_strictly(struct kw_waiter *wait) {
    if (!wait->is_closing) kw_waiter_require_new_answers(wait);
    wait->is_closing = true;
    if (wait->empty_us >= wait->spec.deadline_us) {
        kw_waiter_finish_empty(wait);
    } else if (!wait->spec.streams) {
        kw_pop_wait_time_out(wait);
    } else if (kw_waiter_now_us(wait) >= wait->retry_us && !kw_waiter_poll_disconnected(wait)) {
        kw_stream_wait_begin_round(wait);
    }
}

static void drive(struct kw_waiter *wait) {
    if (wait->state == KW_WAITER_BEHIND) kw_stream_wait_await_earlier_requests(wait);
    if (wait->state == KW_WAITER_READING && kw_stream_wait_advance_round(wait) && kw_stream_wait_end_round(wait))
        return;
    if (!is_idle(wait)) {
        if (!wait->spec.streams) wait->sources[wait->chosen].key->claimed += wait->spec.wanted;
        return;
    }
    if (!wait->failed) {
        wait->failed_us = 0;
    } else if (!wait->failed_us) {
        wait->failed_us = kw_waiter_now_us(wait);
    }

    bool is_late = wait->tried && kw_waiter_now_us(wait) >= wait->spec.deadline_us;
    bool is_canceled = wait->spec.source_count > 0 && (kw_waiter_is_disconnected(wait) || wait->spec.deadline_us == 0);
    if (is_canceled || (is_late && !kw_waiter_is_strict(wait))) {
        kw_waiter_finish_empty(wait);
    } else if (kw_waiter_is_outdated(wait)) {
        kw_waiter_save_position(wait);
        kw_waiter_finish(wait, NULL);
    } else if (wait->failed &&
               kw_waiter_now_us(wait) - wait->failed_us > kw_request_timeout_us(wait->scheduler->worker)) {
        kw_waiter_finish_unreachable(wait);
    } else if (is_late) {
        time_out_strictly(wait);
    } else if (wait->spec.streams) {
        kw_stream_wait_drive(wait);
    } else {
        kw_pop_wait_drive(wait);
        if (wait->queued) kw_waiter_join_queues(wait);
    }
}

static void wake(struct kw_waiter *wait) {
    struct kw_waiter_list *awake = &wait->scheduler->waits->awake;
    if (wait->is_awake) return;
    wait->is_awake = true;
    struct kw_waiter *older = TAILQ_LAST(awake, kw_waiter_list);
    while (older && older->ticket > wait->ticket) older = TAILQ_PREV(older, kw_waiter_list, awake_entry);
    if (older)
        TAILQ_INSERT_AFTER(awake, older, wait, awake_entry);
    else
        TAILQ_INSERT_HEAD(awake, wait, awake_entry);
}

/* Wakes a client that pops. Returns how many of the key's `length` elements that leaves for the younger ones. */
static uint64_t wake_for_elements(struct kw_waiter *wait, uint64_t length) {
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
        } else if (left > 0 && kw_pop_wait_is_ready(at->wait, key)) {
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
    for (struct kw_waiter *wait = TAILQ_FIRST(&waits->queue); wait; wait = TAILQ_NEXT(wait, entry)) {
        wait->is_awake = false;
        wake(wait);
    }
}

/* Returns true if only a change of one of its keys, or a deadline, can give the waiter something to do. */
static bool can_sleep(const struct kw_waiter *wait) {
    if (!wait->tried || wait->is_closing || wait->state != KW_WAITER_WAITING) return false;
    if (!wait->queued && !wait->spec.streams) return false;
    bool is_retrying = wait->failed || wait->failed_pops > 0 || wait->retry_us > kw_waiter_now_us(wait);
    return !is_retrying && !kw_waiter_is_disconnected(wait);
}

static void put_to_sleep(struct kw_txn_waits *waits, struct kw_waiter *wait) {
    TAILQ_REMOVE(&waits->awake, wait, awake_entry);
    wait->is_awake = false;
    uint64_t due_us = wait->spec.deadline_us;
    if (wait->spec.streams) due_us = MIN(due_us, wait->reread_us);
    /* A scan visits every waiter, so scans become rarer as their number grows. */
    uint64_t earliest_us = kw_waiter_now_us(wait) + waits->count * SCAN_US;
    waits->scan_us = MIN(waits->scan_us, MAX(due_us, earliest_us));
}

uint64_t kw_txn_wait_drive(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_waits *waits = scheduler->waits;
    struct kw_waiter *next;
    scheduler->waits_due = false;
    if (!waits) return UINT64_MAX;
    (void)kw_tracked_keys_query(&waits->keys); /* a node must track a stream before it is read */
    wake_waiters(waits, kw_worker_now_us(scheduler->worker));
    for (struct kw_waiter *wait = TAILQ_FIRST(&waits->awake); wait; wait = next) {
        next = TAILQ_NEXT(wait, awake_entry);
        drive(wait);
    }
    kw_shared_pop_start_all(&waits->pops, scheduler->worker);
    uint64_t due_us = kw_tracked_keys_query(&waits->keys);
    for (struct kw_waiter *wait = TAILQ_FIRST(&waits->awake); wait; wait = next) {
        next = TAILQ_NEXT(wait, awake_entry);
        if (wait->state == KW_WAITER_BEHIND) due_us = MIN(due_us, kw_waiter_now_us(wait) + KW_WAITER_POLL_US);
        if (wait->state == KW_WAITER_READING && wait->round.wake_us > kw_waiter_now_us(wait))
            due_us = MIN(due_us, wait->round.wake_us);
        if (!is_idle(wait)) continue;
        if (wait->tried && wait->client->pipeline) wait->client->pipeline->blocked = true;
        if (wait->retry_us > kw_waiter_now_us(wait)) due_us = MIN(due_us, wait->retry_us);
        if (can_sleep(wait)) {
            put_to_sleep(waits, wait);
        } else if (wait->tried && !wait->is_closing) {
            due_us = MIN(due_us, wait->spec.deadline_us);
        }
    }
    return MIN(waits->scan_us, due_us);
}

static struct kw_waiter *oldest_wait(const struct kw_worker *worker) {
    if (!worker->txn || !worker->txn->waits) return NULL;
    return TAILQ_FIRST(&worker->txn->waits->queue);
}

bool kw_txn_wait_unblock(struct kw_worker *worker, uint64_t client_id, bool error) {
    struct kw_waiter *wait = oldest_wait(worker);
    while (wait && !(wait->client->pipeline && wait->client->pipeline->id == client_id)) wait = TAILQ_NEXT(wait, entry);
    if (!wait || wait->state == KW_WAITER_POPPING || wait->state == KW_WAITER_BEHIND || wait->spec.source_count == 0)
        return false;
    wait->spec.deadline_us = 0;
    wait->tried = true;
    wait->unblocked = error;
    wake(wait);
    wait->scheduler->waits_due = true;
    return true;
}

bool kw_txn_wait_rewind(struct kw_worker *worker, struct kw_request *client, struct kw_str *command) {
    struct kw_waiter *wait = oldest_wait(worker);
    while (wait && wait->client != client) wait = TAILQ_NEXT(wait, entry);
    if (!wait || !is_idle(wait) || !wait->tried || kw_waiter_now_us(wait) >= wait->spec.deadline_us) return false;
    kw_waiter_save_position(wait);
    client->delivery.is_silent = true;
    kw_blocking_rewind(worker, client, command);
    kw_waiter_finish_empty(wait);
    return true;
}

void kw_txn_wait_tick(struct kw_txn_scheduler *scheduler) {
    struct kw_txn_waits *waits = scheduler->waits;
    if (!waits) return;
    for (struct kw_waiter *wait = TAILQ_FIRST(&waits->queue); wait; wait = TAILQ_NEXT(wait, entry)) {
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
    size_t bytes = sizeof(struct kw_waiter);
    for (size_t i = 0; i < spec->source_count; i++) bytes += per_key + 3 * spec->keys[i].len;
    return bytes / 1024 + 1;
}

void kw_txn_wait_start(struct kw_worker *worker, struct kw_request *client, const struct kw_txn_wait_spec *spec) {
    KW_ASSERT(client->is_async);
    struct kw_txn_scheduler *scheduler = kw_txn_setup_scheduler(worker);
    struct kw_waiter *wait = kw_calloc(1, sizeof(*wait) + spec->source_count * sizeof(*wait->sources));
    if (!scheduler->waits) {
        scheduler->waits = kw_calloc(1, sizeof(*scheduler->waits));
        scheduler->waits->keys.scheduler = scheduler;
        scheduler->waits->last_ticket = kw_random_u64() >> 2;
        TAILQ_INIT(&scheduler->waits->queue);
        TAILQ_INIT(&scheduler->waits->awake);
    }
    wait->scheduler = scheduler;
    wait->client = client;
    wait->member = (struct kw_shared_pop_member){.client = client, .on_reply = kw_pop_wait_on_shared_reply};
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
        kw_waiter_require_new_answers(wait);
    else if (!wait->round.blocks)
        kw_stream_wait_begin_round(wait);
    else if (client->pipeline && client->pipeline->queue_head != client)
        wait->state = KW_WAITER_BEHIND;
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
