/*
 * Manages a worker's tracking clients, and writes their invalidations. In the default mode, reads.c knows whom a
 * change concerns. A client with BCAST, or one whose scripts may read any key, listens to a feed instead.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/session.h"
#include "proxy/tracking/internal.h"

enum { REPEATED_MAX = 256, REPEATED_NAME_MAX = 1024, PRUNE_US = 3 * 1000 * 1000 };
enum { HELD_MAX = 256, HOLD_US = 500 * 1000 };

#define FOR_EACH_TRACKER(tracker, list, field)                                                                         \
    for (struct kw_tracker *tracker = LIST_FIRST(list); tracker; tracker = LIST_NEXT(tracker, field))

struct kw_tracker *kw_tracking_tracker_of(const struct kw_session *session) {
    return session->cold ? session->cold->tracker : NULL;
}

const struct kw_tracking_options *kw_tracking_options(const struct kw_session *session) {
    const struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    return tracker ? &tracker->options : NULL;
}

bool kw_tracking_is_broken(const struct kw_session *session) {
    const struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    return tracker && tracker->broken;
}

/* ---- Messages to the client */

static void push_text(struct kw_tracker *tracker, const char *text, size_t len) {
    struct kw_session *session = tracker->session;
    if (tracker->must_close || !session->pipeline.resp3) return;
    struct kw_outq *to = tracker->after_reply ? &session->pipeline.cold->pushes : kw_session_push_queue(session);
    tracker->must_close =
        !kw_outq_copy_try(to, session->worker->pool, text, len, 4096) || kw_flow_control_over_limit(session);
}

void kw_tracking_on_target_gone(struct kw_tracker *tracker) {
    if (tracker->broken) return;
    tracker->broken = true;
    struct kw_str text = {0};
    kw_str_resp_push(&text, 3, 2);
    kw_str_resp_named_int(&text, "tracking-redir-broken", (long long)tracker->options.redirect);
    push_text(tracker, text.data, text.len);
    kw_str_deinit(&text);
}

/* Sends a RESP3 invalidation to the client or its REDIRECT target, but not before the reply to CLIENT TRACKING ON. */
static void send_invalidation(struct kw_tracker *tracker, const char *frame, size_t len) {
    if (!tracker->acknowledged) return;
    if (tracker->options.redirect) {
        kw_tracking_redirect_forward(tracker, (struct kw_arg){frame, len});
    } else {
        push_text(tracker, frame, len);
    }
}

bool kw_tracking_prefixes_match(const struct kw_args *prefixes, struct kw_arg name) {
    for (size_t i = 0; i < prefixes->argc; i++) {
        struct kw_arg prefix = prefixes->argv[i];
        if (prefix.len == 0) return true;
        if (name.data && prefix.len <= name.len && memcmp(prefix.data, name.data, prefix.len) == 0) return true;
    }
    return false;
}

static bool concerns(const struct kw_tracker *tracker, struct kw_arg key) {
    return (!tracker->options.bcast ||
            kw_tracking_prefixes_match(&tracker->prefixes, kw_family_patterns_strip_learned(key))) &&
           !kw_namespace_is_internal(key.data, key.len);
}

/* As in Redis, the message does not identify the database. */
static void append_key(struct kw_str *names, struct kw_arg key) {
    char *buf = kw_malloc(key.len + 1);
    struct kw_arg name = kw_namespace_client_name(kw_namespace_of_stored(key.data, key.len), key, buf);
    kw_str_resp_bulk(names, name.data, name.len);
    kw_free(buf);
}

/* Sends `count` names from append_key() as one message, unless there are none. Frees `names`. */
static void send_keys(struct kw_tracker *tracker, struct kw_str *names, size_t count) {
    if (!count) return;
    struct kw_str frame = {0};
    kw_str_append_text(&frame, KW_INVALIDATE_HEAD);
    kw_str_resp_array(&frame, count);
    kw_str_append(&frame, names->data, names->len);
    send_invalidation(tracker, frame.data, frame.len);
    kw_str_deinit(&frame);
    kw_str_deinit(names);
}

/* In Redis, the invalidations for a client's own write follow its reply. Each shard reports its part before that. */
void kw_tracking_invalidate(struct kw_tracker *tracker, const struct kw_arg *keys, size_t count) {
    struct kw_str names = {0};
    size_t matches = 0;
    for (size_t i = 0; i < count; i++) {
        if (!concerns(tracker, keys[i])) continue;
        tracker->flushed = false;
        if (tracker->held.argc < HELD_MAX && kw_tracking_reads_is_writing(tracker, keys[i])) {
            if (!tracker->held.argc) tracker->held_until_us = kw_worker_now_us(tracker->session->worker) + HOLD_US;
            kw_args_add(&tracker->held, &keys[i], 1);
        } else {
            append_key(&names, keys[i]);
            matches++;
        }
    }
    send_keys(tracker, &names, matches);
}

/* As in Redis, there is one message for each prefix with BCAST, and otherwise one for each key. */
void kw_tracking_release(struct kw_tracker *tracker) {
    const struct kw_args *held = &tracker->held, *groups = tracker->options.bcast ? &tracker->prefixes : held;
    for (size_t group = 0; group < groups->argc && held->argc; group++) {
        struct kw_args prefix = {&groups->argv[group], 1, 1};
        struct kw_str names = {0};
        size_t matches = 0;
        for (size_t i = 0; i < held->argc; i++) {
            if (groups == held ? i != group : !kw_tracking_prefixes_match(&prefix, held->argv[i])) continue;
            append_key(&names, held->argv[i]);
            matches++;
        }
        send_keys(tracker, &names, matches);
    }
    kw_args_deinit(&tracker->held);
}

/* After FLUSHALL every shard invalidates all keys, but the client gets one message unless it has read in between. */
void kw_tracking_flush(struct kw_tracker *tracker) {
    tracker->flushed_at = ++tracker->session->worker->tracking_clock;
    kw_tracking_reads_forget(tracker);
    if (!tracker->flushed) send_invalidation(tracker, KW_FLUSH_FRAME, strlen(KW_FLUSH_FRAME));
    tracker->flushed = tracker->acknowledged;
}

/* With BCAST, the client's own writes or its other connections may have filled its cache since the last flush. */
static void flush_again(struct kw_tracker *tracker) {
    tracker->flushed = false;
    kw_tracking_flush(tracker);
}

void kw_tracking_flush_feed(struct kw_tracking_feed *feed) {
    FOR_EACH_TRACKER(tracker, &feed->worker->tracking->trackers, entry) {
        if (!kw_tracking_feed_is_bcast(feed)) {
            if (!tracker->options.bcast) kw_tracking_flush(tracker);
        } else if (tracker->feed == feed || tracker->old_feed == feed) {
            flush_again(tracker);
        }
    }
}

void kw_tracking_flush_all(struct kw_worker *worker) {
    FOR_EACH_TRACKER(tracker, &worker->tracking->trackers, entry) kw_tracking_flush(tracker);
}

/* A pending script may have read the keys, so their invalidations must follow its reply too. */
static void repeat_later(struct kw_tracker *tracker, const struct kw_arg *keys, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (!concerns(tracker, keys[i])) continue;
        if (tracker->repeated.argc == REPEATED_MAX || keys[i].len > REPEATED_NAME_MAX) {
            kw_args_deinit(&tracker->repeated);
            tracker->flushed_at = ++tracker->session->worker->tracking_clock; /* a flush follows the reply instead */
        } else {
            kw_args_add(&tracker->repeated, &keys[i], 1);
        }
    }
}

/* Clients in the default mode listen here, for all links that carry their requests. */
static struct kw_tracking_feed *any_key_feed(const struct kw_worker *worker) {
    return &worker->tracking->feeds[KW_FEED_READS][1];
}

void kw_tracking_on_change(struct kw_tracking_feed *feed, const struct kw_arg *keys, size_t count,
                           const struct kw_tracker *except) {
    bool bcast = kw_tracking_feed_is_bcast(feed);
    for (size_t i = 0; i < count; i++) kw_tracking_reads_on_change(feed->worker, keys[i], !bcast);
    FOR_EACH_TRACKER(tracker, &(bcast ? feed : any_key_feed(feed->worker))->listeners, listener_entry) {
        if (tracker == except) continue;
        kw_tracking_invalidate(tracker, keys, count);
        if (tracker->reads_any_key && tracker->session->pipeline.queue_head) repeat_later(tracker, keys, count);
    }
    FOR_EACH_TRACKER(tracker, &feed->leavers, leaver_entry) kw_tracking_invalidate(tracker, keys, count);
}

/* ---- Listening */

static void listen_to(struct kw_tracker *tracker, struct kw_tracking_feed *feed) {
    struct kw_tracking_feed *old = tracker->feed;
    if (old) LIST_REMOVE(tracker, listener_entry);
    if (old && !old->prune_us) old->prune_us = kw_worker_now_us(old->worker) + PRUNE_US;
    if (feed) LIST_INSERT_HEAD(&feed->listeners, tracker, listener_entry);
    tracker->feed = feed;
}

static void leave_old_feed(struct kw_tracker *tracker) {
    if (tracker->old_feed) LIST_REMOVE(tracker, leaver_entry);
    tracker->old_feed = NULL;
    tracker->drains_old_feed = false;
}

struct kw_arg kw_tracking_client_prefix(const struct kw_arg *prefix) {
    const struct kw_namespace *ns = kw_namespace_get(kw_namespace_database_of(prefix->data, prefix->len));
    return ns ? kw_namespace_restore(ns, prefix->data, prefix->len, NULL) : *prefix;
}

/* Adds the prefixes that the stored names can have, in every database that the client has used. */
static void add_stored_prefixes(struct kw_tracker *tracker, const struct kw_arg *prefix) {
    kw_args_add(&tracker->prefixes, prefix, 1);
    kw_families_add_prefixes(kw_namespace_families(), *prefix, &tracker->prefixes);
    if (prefix->len == 0) return; /* it matches the keys of all databases */

    struct kw_arg name = kw_tracking_client_prefix(prefix);
    unsigned own_database = kw_namespace_database_of(prefix->data, prefix->len);
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (database == own_database || !(tracker->options.databases & 1U << database)) continue;
        struct kw_str stored = {0};
        kw_namespace_append_stored(kw_namespace_get(database), &name, &stored);
        kw_args_add(&tracker->prefixes, &(struct kw_arg){stored.len ? stored.data : "", stored.len}, 1);
        if (database == 0) kw_families_add_prefixes(kw_namespace_families(), name, &tracker->prefixes);
        kw_str_deinit(&stored);
    }
}

/*
 * Moves a client with BCAST to the feed for its options, and adds its prefixes there. If it had another feed, it also
 * listens to that one until finish_handover().
 */
static void subscribe(struct kw_tracker *tracker) {
    const struct kw_tracking_options *options = &tracker->options;
    struct kw_tracking_feed(*feeds)[2] = tracker->session->worker->tracking->feeds;
    struct kw_tracking_feed *feed = options->noloop ? &feeds[KW_FEED_NOLOOP][0] : &feeds[KW_FEED_PREFIXES][1];
    if (tracker->feed && tracker->feed != feed) {
        KW_ASSERT(!tracker->old_feed && tracker->confirm);
        tracker->old_feed = tracker->feed;
        LIST_INSERT_HEAD(&tracker->old_feed->leavers, tracker, leaver_entry);
    }
    listen_to(tracker, feed);
    tracker->options.databases |= 1U << tracker->session->pipeline.database;
    kw_args_deinit(&tracker->prefixes);
    for (size_t i = 0; i < options->prefixes.argc; i++) add_stored_prefixes(tracker, &options->prefixes.argv[i]);
    kw_tracking_feed_add_prefixes(feed, &tracker->prefixes);
}

/* The client may have missed a change. It gets a flush once all nodes confirm, and another if that takes long. */
static void note_gap(struct kw_tracker *tracker) {
    tracker->has_gap = true;
    if (tracker->gap_due_us) return;
    tracker->gap_due_us = kw_worker_now_us(tracker->session->worker) + KW_TRACKING_FLUSH_DELAY_US;
}

/* Subscribes a client that cannot wait for the nodes. If they have to confirm new prefixes, a flush follows. */
static void subscribe_without_waiting(struct kw_tracker *tracker) {
    subscribe(tracker);
    if (tracker->acknowledged && !kw_tracking_feed_is_confirmed(tracker->feed)) note_gap(tracker);
}

static void finish_confirm(struct kw_tracker *tracker, const char *reply) {
    struct kw_request *req = tracker->confirm;
    if (!req) return;
    tracker->confirm = NULL;
    tracker->acknowledged = true;
    kw_async_finish(tracker->session->worker, req, &(struct kw_str){.data = (char *)reply, .len = strlen(reply)});
}

/*
 * Leaves the old feed once the new one is confirmed. A change from just before that confirmation may still be in flight
 * on the old feed, and nowhere else. Returns false until it must have arrived.
 */
static bool finish_handover(struct kw_tracker *tracker) {
    if (!tracker->drains_old_feed) kw_tracking_feed_drain(tracker->old_feed);
    tracker->drains_old_feed = true;
    if (!kw_tracking_feed_is_drained(tracker->old_feed)) return false;
    tracker->has_gap |= !kw_tracking_feed_is_confirmed(tracker->old_feed) || tracker->old_feed->flush_due_us;
    leave_old_feed(tracker);
    return true;
}

/* Finishes what a client with BCAST is waiting for, if every node has confirmed its feed. */
static void settle(struct kw_tracker *tracker) {
    bool is_waiting = tracker->confirm || tracker->has_gap;
    if (!is_waiting || !kw_tracking_feed_is_confirmed(tracker->feed)) return;
    if (tracker->old_feed && !finish_handover(tracker)) return;
    finish_confirm(tracker, "+OK\r\n");
    if (tracker->has_gap) flush_again(tracker);
    tracker->has_gap = false;
    tracker->gap_due_us = 0;
}

void kw_tracking_on_confirmed(struct kw_tracking_feed *feed, bool after_gap) {
    FOR_EACH_TRACKER(tracker, &feed->listeners, listener_entry) {
        bool is_covered = tracker->old_feed && !tracker->drains_old_feed;
        bool has_missed = after_gap && tracker->acknowledged && !is_covered;
        if (has_missed || tracker->has_gap) note_gap(tracker);
        settle(tracker);
    }
    /* The new feed of a leaver may not have covered this gap either. */
    FOR_EACH_TRACKER(tracker, &feed->leavers, leaver_entry) {
        if (after_gap) note_gap(tracker);
    }
}

void kw_tracking_on_drained(struct kw_tracking_feed *feed) {
    struct kw_tracker *next;
    for (struct kw_tracker *tracker = LIST_FIRST(&feed->leavers); tracker; tracker = next) {
        next = LIST_NEXT(tracker, leaver_entry);
        settle(tracker);
    }
}

void kw_tracking_follow_database(struct kw_session *session) {
    struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    if (!tracker || !tracker->options.bcast || tracker->options.databases & 1U << session->pipeline.database) return;
    subscribe_without_waiting(tracker);
}

void kw_tracking_rename_all(struct kw_worker *worker) {
    kw_tracking_flush_all(worker);
    FOR_EACH_TRACKER(tracker, &worker->tracking->trackers, entry) {
        if (tracker->options.bcast) subscribe_without_waiting(tracker);
    }
}

bool kw_tracking_has_clients(const struct kw_worker *worker) {
    return !LIST_EMPTY(&worker->tracking->trackers);
}

void kw_tracking_expect_any_key(struct kw_session *session) {
    struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    if (!session->pipeline.caches || tracker->reads_any_key) return;
    /* Redis 7.0 tracks only a script's declared keys. */
    tracker->reads_any_key = tracker->options.bcast || kw_command_accepts_newer();
    if (tracker->options.bcast || !tracker->reads_any_key) return;
    listen_to(tracker, any_key_feed(session->worker));
    kw_tracking_reads_forget(tracker);
}

/* ---- Start and stop */

static void set_caching(struct kw_tracker *tracker, enum kw_caching caching) {
    struct kw_pipeline *pipeline = &tracker->session->pipeline;
    pipeline->caching = (uint8_t)caching;
    pipeline->caches = tracker->options.optin ? caching == KW_CACHING_YES : caching != KW_CACHING_NO;
}

static struct kw_tracker *set_options(struct kw_session *session, struct kw_tracking_options *options) {
    struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    if (!tracker) {
        tracker = kw_session_cold(session)->tracker = kw_malloc(sizeof(*tracker));
        *tracker = (struct kw_tracker){.session = session, .flushed_at = session->worker->tracking_clock};
        LIST_INSERT_HEAD(&session->worker->tracking->trackers, tracker, entry);
    }
    kw_args_deinit(&tracker->options.prefixes);
    tracker->options = *options;
    *options = (struct kw_tracking_options){0};
    tracker->broken = tracker->flush_queued = false;
    session->pipeline.tracking = true;
    session->pipeline.hides_own_writes = options->noloop;
    set_caching(tracker, session->pipeline.caching);
    return tracker;
}

void kw_tracking_start(struct kw_session *session, struct kw_tracking_options *options, struct kw_request *req) {
    struct kw_tracker *tracker = set_options(session, options);
    tracker->confirm = req;
    tracker->confirm_due_us = kw_worker_now_us(session->worker) + kw_request_timeout_us(session->worker);
    if (tracker->options.bcast) {
        subscribe(tracker);
        settle(tracker);
    } else {
        /* A part of a split read that waited for its link could join a batch without ever being tracked. */
        kw_tracking_feed_open_all(&session->worker->tracking->feeds[KW_FEED_READS][session->pipeline.resp3]);
        finish_confirm(tracker, "+OK\r\n");
    }
}

void kw_tracking_restore(struct kw_session *session, struct kw_tracking_options *options, enum kw_caching caching) {
    struct kw_tracker *tracker = set_options(session, options);
    tracker->caching_next = caching;
    tracker->acknowledged = true;
    kw_tracking_flush(tracker);
    if (tracker->options.bcast) subscribe_without_waiting(tracker);
}

static size_t args_bytes(const struct kw_args *args) {
    size_t bytes = args->cap * sizeof(*args->argv);
    for (size_t i = 0; i < args->argc; i++) bytes += args->argv[i].len;
    return bytes;
}

size_t kw_tracking_bytes(const struct kw_session *session) {
    const struct kw_tracker *tracker = session->cold ? session->cold->tracker : NULL;
    return tracker ? args_bytes(&tracker->options.prefixes) + args_bytes(&tracker->prefixes) : 0;
}

void kw_tracking_stop(struct kw_session *session) {
    struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    if (!tracker) return;
    session->cold->tracker = NULL;
    session->pipeline.tracking = false;
    session->pipeline.caching = KW_CACHING_UNSET;
    finish_confirm(tracker,
                   "-CLUSTERDOWN Cannot reach every primary within 'request-timeout'. Tracking is not enabled.\r\n");
    listen_to(tracker, NULL);
    leave_old_feed(tracker);
    kw_tracking_reads_forget(tracker);
    LIST_REMOVE(tracker, entry);
    kw_args_deinit(&tracker->options.prefixes);
    kw_args_deinit(&tracker->prefixes);
    kw_args_deinit(&tracker->repeated);
    kw_args_deinit(&tracker->held);
    kw_free(tracker);
}

void kw_tracking_set_caching(struct kw_session *session, enum kw_caching caching) {
    kw_tracking_tracker_of(session)->caching_next = caching;
}

enum kw_caching kw_tracking_pending_caching(const struct kw_session *session) {
    return kw_tracking_tracker_of(session)->caching_next;
}

void kw_tracking_next_command(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_tracker *tracker = kw_tracking_tracker_of(session);
    kw_tracking_follow_database(session); /* a SELECT in MULTI applies to the commands that are queued after it */
    /* CLIENT CACHING before MULTI applies until EXEC has finished. */
    bool in_transaction = session->transaction || session->pipeline.cold->capture;
    if (!in_transaction) set_caching(tracker, tracker->caching_next);
    if (in_transaction || !(cmd->traits & KW_TRAIT_CACHING)) tracker->caching_next = KW_CACHING_UNSET;
}

/* ---- The worker */

void kw_tracking_init(struct kw_worker *worker) {
    struct kw_tracking_state *state = worker->tracking = kw_calloc(1, sizeof(*state));
    TAILQ_INIT(&state->by_age);
    for (int i = 0; i < KW_FEED_KINDS * 2; i++)
        state->feeds[i / 2][i % 2] =
            (struct kw_tracking_feed){.worker = worker, .kind = (enum kw_tracking_feed_kind)(i / 2), .resp = 2 + i % 2};
}

/* Covers a node that is slow to confirm, and a link that was lost while the client waited for it. */
static void check_waits(struct kw_tracker *tracker) {
    uint64_t now_us = kw_worker_now_us(tracker->session->worker);
    settle(tracker);
    if (!tracker->gap_due_us || now_us < tracker->gap_due_us) return;
    tracker->gap_due_us = 0;
    flush_again(tracker);
}

void kw_tracking_tick(struct kw_worker *worker) {
    struct kw_tracking_state *state = worker->tracking;
    struct kw_tracker *next;
    bool has_readers = false;
    kw_tracking_redirect_check_targets(worker);
    for (struct kw_tracker *tracker = LIST_FIRST(&state->trackers); tracker; tracker = next) {
        next = LIST_NEXT(tracker, entry);
        has_readers |= !tracker->options.bcast;
        if (tracker->session->pipeline.blocked || kw_worker_now_us(worker) >= tracker->held_until_us)
            kw_tracking_release(tracker);
        if (tracker->options.bcast) check_waits(tracker);
        if (tracker->must_close) {
            kw_session_close(tracker->session);
        } else if (tracker->confirm && kw_worker_now_us(worker) >= tracker->confirm_due_us) {
            kw_tracking_stop(tracker->session);
        }
    }
    for (int i = 0; i < KW_FEED_KINDS * 2; i++) {
        struct kw_tracking_feed *feed = &state->feeds[i / 2][i % 2];
        bool has_listeners = !LIST_EMPTY(&feed->listeners) || !LIST_EMPTY(&feed->leavers);
        kw_tracking_feed_tick(feed, kw_tracking_feed_is_bcast(feed) ? has_listeners : has_readers);
    }
    if (has_readers) return;
    state->denied = false;
    kw_table_deinit(&state->keys);
    kw_table_deinit(&state->reads);
}

void kw_tracking_deinit(struct kw_worker *worker) {
    struct kw_tracking_state *state = worker->tracking;
    KW_ASSERT(LIST_EMPTY(&state->trackers) && LIST_EMPTY(&state->outboxes));
    for (int i = 0; i < KW_FEED_KINDS * 2; i++) {
        kw_args_deinit(&state->feeds[i / 2][i % 2].prefixes);
        kw_free((void *)state->feeds[i / 2][i % 2].current);
    }
    kw_table_deinit(&state->keys);
    kw_table_deinit(&state->reads);
    kw_free(state->targets);
    kw_free(state);
}
