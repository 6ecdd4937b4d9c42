/*
 * State machine for a key family change. Each phase is set for all workers at once and confirmed through their
 * mailboxes. The workers are then polled until earlier writes have drained. A new phase supersedes one that is still
 * being entered.
 */
#include "proxy/keyspace/family_switch.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/clients/pause.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/family_barrier.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_set.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/engine.h"
#include "proxy/txn/multi.h"
#include "proxy/upstream/upstream.h"

enum { POLL_MS = 2, DRAIN_TIMEOUT_MS = 5000 };

/* A version of the families. All versions are retained, because workers may still read them and there are few. */
struct kept {
    struct kw_families *families; /* owned */
    struct kept *older;
};

struct kw_family_switch {
    struct kw_server *server;
    struct kw_family_barrier barrier;
    struct kept *versions; /* owned; newest first */
    uv_timer_t poll_timer;
    enum kw_family_phase phase; /* the phase being entered, or the last one entered */
    unsigned round;             /* incremented with each phase */
    uint64_t start_ms;
    bool closing;
    kw_family_done_fn *done;
    void *ctx;
};

/* ---- Worker threads */

static bool may_write(const struct kw_request *req) {
    static const uint32_t others = KW_REQF_INTERNAL | KW_REQF_READONLY | KW_REQF_LOCAL | KW_REQF_UNBOUNDED;
    if (!req->cmd || req->flags & others || kw_request_is_message(req)) return false;
    return req->skip_total > 0 || req->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

static bool is_in_flight(const struct kw_request *req, uint64_t since_us) {
    return req->start_us < since_us && req->state != KW_REQ_DONE && req->state != KW_REQ_REPLICATING && may_write(req);
}

/* Returns true if no write that a connected client started before `since_us` is in flight. */
static bool clients_are_drained(const struct kw_worker *worker, uint64_t since_us) {
    for (const struct kw_session *session = worker->sessions; session; session = session->next) {
        for (const struct kw_request *req = session->pipeline.queue_head; req; req = req->queue_next) {
            if (is_in_flight(req, since_us)) return false;
        }
    }
    return true;
}

/* Like clients_are_drained(), but for clients that have disconnected. */
static bool links_are_drained(const struct kw_worker *worker, uint64_t since_us) {
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->all; link; link = link->next) {
            for (const struct kw_request *req = link->head; req; req = req->link_next) {
                if (!req->pipeline && is_in_flight(req, since_us)) return false;
            }
        }
    }
    return true;
}

/* Returns true if `req` is a blocking command on a key whose stored name changes. It may wait on a node or here. */
static bool blocks_on_renamed_key(const struct kw_session *session, const struct kw_request *req) {
    if (!req || session->pipeline.database) return false;
    bool waits_here = req->flags & KW_REQF_ASYNC && req->cmd && req->cmd->flags & KW_CMD_BLOCKING;
    if (!waits_here && !session->pipeline.hold) return false;
    if (req->group) req = req->group->parts[0];
    if (!req || !(waits_here || req->flags & KW_REQF_UNBOUNDED) || !req->frame.chunk || req->frame.rest.bytes)
        return false;
    return kw_family_barrier_affects(session->worker->server->family_barrier, req->frame.chunk->data + req->frame.off,
                                     req->frame.len);
}

/* Returns true if a write can still happen although commands are paused, and no forwarded write is in flight. */
static bool has_deferred_writes(const struct kw_worker *worker) {
    for (const struct kw_session *session = worker->sessions; session; session = session->next) {
        if (blocks_on_renamed_key(session, session->pipeline.queue_tail)) return true;
    }
    return worker->abandoned || worker->requeues || kw_txn_engine_uses_database_0(worker);
}

static bool is_drained(const struct kw_worker *worker) {
    uint64_t since_us = atomic_load(&worker->server->family_barrier->since_us);
    bool held = since_us == UINT64_MAX;
    if (held && has_deferred_writes(worker)) return false;
    return clients_are_drained(worker, since_us) && links_are_drained(worker, since_us);
}

/* A client whose blocking command follows other commands first gets their replies. */
static void close_blocked_clients(struct kw_worker *worker, void *ctx KW_UNUSED) {
    struct kw_session *next;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (blocks_on_renamed_key(session, session->pipeline.queue_head)) kw_session_close(session);
    }
}

/* Returns true if the client has tracking prefixes or subscriptions that use old stored names. */
static bool subscribes_by_old_names(const struct kw_session *session) {
    const struct kw_tracking_options *tracking = kw_tracking_options(session);
    return (tracking && tracking->prefixes.argc) || kw_pubsub_is_renamed(session);
}

static void rename_session(struct kw_session *session) {
    const struct kw_family_barrier *change = session->worker->server->family_barrier;
    const struct kw_str *queued = kw_transaction_frames(session);
    struct kw_link *watching = kw_watch_link(&session->pipeline);
    if (session->pipeline.database == 0 || kw_transaction_spans_databases(session)) {
        if (queued && kw_family_barrier_affects(change, queued->data, queued->len)) kw_transaction_mark_dirty(session);
        if (watching) kw_link_close(watching, "key families changed");
        if (kw_watch_spans_slots(&session->pipeline)) kw_watch_set_mark_changed(kw_watch_widen(&session->pipeline));
    }
    if (subscribes_by_old_names(session)) kw_session_close(session);
}

/* Discards the worker's state that was derived from the old families. */
static void rename_all(struct kw_worker *worker, void *ctx KW_UNUSED) {
    const struct kw_family_barrier *change = worker->server->family_barrier;
    bool same_names = kw_families_same_mapping(atomic_load(&change->from), atomic_load(&change->next));
    struct kw_session *next;
    kw_free(worker->keyspace.family_uses); /* family indexes have changed */
    worker->keyspace.family_uses = NULL;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        kw_session_select(session, session->pipeline.database);
        if (!same_names) rename_session(session);
    }
    if (!same_names) kw_tracking_flush_all(worker);
}

/* ---- Phases */

/* A poll of all workers. The next phase cancels it. */
struct worker_poll {
    struct kw_family_switch *sw;
    unsigned round;
    void (*then)(struct kw_family_switch *work, bool ok);
};

static void on_poll_done(void *ctx, bool ok) {
    struct worker_poll worker_poll = *(struct worker_poll *)ctx;
    kw_free(ctx);
    if (worker_poll.round == worker_poll.sw->round && !worker_poll.sw->closing) worker_poll.then(worker_poll.sw, ok);
}

static void poll_workers(struct kw_family_switch *sw, bool (*test)(const struct kw_worker *worker),
                         void (*then)(struct kw_family_switch *sw, bool ok)) {
    struct worker_poll *worker_poll = kw_calloc(1, sizeof(*worker_poll));
    *worker_poll = (struct worker_poll){sw, sw->round, then};
    kw_server_barrier(sw->server, test, on_poll_done, worker_poll);
}

static void on_all_done(struct kw_family_switch *sw, bool ok KW_UNUSED) {
    sw->done(sw->ctx, NULL);
}

/* Opens the barrier and resumes paused commands. */
static void release(struct kw_family_switch *sw) {
    atomic_store(&sw->barrier.phase, KW_BARRIER_OPEN);
    atomic_fetch_and(&sw->server->alert.flags, ~(uint32_t)KW_ALERT_FAMILIES);
    kw_pause_recheck(sw->server);
    poll_workers(sw, NULL, on_all_done);
}

static void on_renamed(struct kw_family_switch *sw, bool ok KW_UNUSED) {
    atomic_store(&sw->barrier.from, atomic_load(&sw->barrier.next));
    release(sw);
}

static void use_next(struct kw_family_switch *sw) {
    const struct kw_families *next = atomic_load(&sw->barrier.next);
    kw_namespace_set_families(next);
    kw_log(KW_LOG_NOTICE, "Key families updated (%zu active).", kw_families_count(next));
    kw_server_broadcast(sw->server, rename_all, NULL);
    poll_workers(sw, NULL, on_renamed);
}

/* Returns the error if a client wrote a key that prevents the change, or NULL. */
static const char *written(struct kw_family_switch *sw, char *error, size_t size) {
    uv_mutex_lock(&sw->barrier.lock);
    bool any = sw->barrier.written[0] != '\0';
    snprintf(error, size,
             "A client just wrote key '%s', which this change would make inaccessible. No changes were made. Use "
             "keyway-cli families set with --migrate, or add FORCE.",
             sw->barrier.written);
    uv_mutex_unlock(&sw->barrier.lock);
    return any && sw->phase == KW_FAMILIES_HELD ? error : NULL;
}

static void poll_drained(struct kw_family_switch *sw);

static void on_poll_timer(uv_timer_t *timer) {
    poll_drained(timer->data);
}

static void on_drain_result(struct kw_family_switch *sw, bool ok) {
    char error[400];
    bool timed_out = sw->phase == KW_FAMILIES_CHANGED && kw_clock_ms() - sw->start_ms > DRAIN_TIMEOUT_MS;
    if (!ok && !timed_out) {
        uv_timer_start(&sw->poll_timer, on_poll_timer, POLL_MS, 0);
    } else if (sw->phase == KW_FAMILIES_CHANGED) {
        use_next(sw);
    } else {
        sw->done(sw->ctx, written(sw, error, sizeof(error)));
    }
}

static void poll_drained(struct kw_family_switch *sw) {
    if (sw->phase != KW_FAMILIES_WATCHED) kw_server_broadcast(sw->server, close_blocked_clients, NULL);
    poll_workers(sw, is_drained, on_drain_result);
}

/* All workers are watching now, so only earlier writes have to drain. */
static void on_watched(struct kw_family_switch *sw, bool ok KW_UNUSED) {
    atomic_store(&sw->barrier.since_us, kw_clock_us());
    poll_drained(sw);
}

static void set_phase(struct kw_family_switch *sw, int phase, uint64_t since_us) {
    atomic_store(&sw->barrier.since_us, since_us);
    atomic_store(&sw->barrier.phase, phase);
    atomic_fetch_or(&sw->server->alert.flags, KW_ALERT_FAMILIES);
}

static void hold(struct kw_family_switch *sw) {
    set_phase(sw, KW_BARRIER_PAUSED, UINT64_MAX);
    poll_drained(sw);
}

static void clear_written(struct kw_family_switch *sw) {
    uv_mutex_lock(&sw->barrier.lock);
    sw->barrier.written[0] = '\0';
    uv_mutex_unlock(&sw->barrier.lock);
}

/* Parses and retains the families in `lines`. Returns NULL if a newer version wrote syntax that this one rejects. */
static const struct kw_families *retain_families(struct kw_family_switch *sw, const char *lines, char *error,
                                                 size_t size) {
    if (sw->versions && strcmp(kw_families_text(sw->versions->families), lines) == 0) return sw->versions->families;
    struct kw_families *families = kw_families_new(lines, error, size);
    if (!families) return NULL;
    struct kept *kept = kw_calloc(1, sizeof(*kept));
    *kept = (struct kept){families, sw->versions};
    sw->versions = kept;
    return families;
}

static void on_unknown(struct kw_family_switch *sw, bool ok KW_UNUSED) {
    sw->done(sw->ctx,
             "A proxy runs an older version that cannot read the new key families. No changes were made. Upgrade that "
             "proxy.");
}

void kw_family_switch_enter(void *ctx, enum kw_family_phase phase, const char *lines, kw_family_done_fn *done,
                            void *done_ctx) {
    struct kw_family_switch *sw = ctx;
    char error[160];
    uv_timer_stop(&sw->poll_timer);
    sw->phase = phase;
    sw->round++;
    sw->start_ms = kw_clock_ms();
    sw->done = done;
    sw->ctx = done_ctx;
    if (phase == KW_FAMILIES_SETTLED) {
        release(sw);
        return;
    }
    const struct kw_families *next = retain_families(sw, lines, error, sizeof(error));
    if (!next && phase == KW_FAMILIES_CHANGED) {
        kw_log(
            KW_LOG_WARNING,
            "Exiting: cannot read the cluster's key families (%s). Run the same Keyway version as the other proxies.",
            error);
        _exit(1);
    }
    if (!next) {
        poll_workers(sw, NULL, on_unknown);
        return;
    }
    atomic_store(&sw->barrier.next, next);
    if (phase == KW_FAMILIES_WATCHED) {
        clear_written(sw);
        set_phase(sw, KW_BARRIER_WATCHING, 0);
        poll_workers(sw, NULL, on_watched);
    } else {
        hold(sw);
    }
}

void kw_family_switch_set_lease(void *ctx, uint64_t end_ms, bool rejects) {
    struct kw_family_switch *sw = ctx;
    struct kw_alert *alert = &sw->server->alert;
    atomic_store(&alert->lease_end_us, end_ms * 1000);
    atomic_store(&sw->barrier.lease_rejects, rejects);
    bool renewed = end_ms > kw_clock_ms();
    uint32_t flags = renewed ? atomic_fetch_and(&alert->flags, ~(uint32_t)KW_ALERT_LEASE) : atomic_load(&alert->flags);
    if (flags & KW_ALERT_LEASE && (renewed || rejects)) kw_pause_recheck(sw->server);
}

/* ---- Lifecycle */

struct kw_family_switch *kw_family_switch_new(uv_loop_t *loop, struct kw_server *server, const char *lines) {
    struct kw_family_switch *sw = kw_calloc(1, sizeof(*sw));
    char error[160];
    sw->server = server;
    server->family_barrier = &sw->barrier;
    const struct kw_families *families = retain_families(sw, lines, error, sizeof(error));
    KW_ASSERT(families); /* the setting was already validated */
    atomic_store(&sw->barrier.from, families);
    atomic_store(&sw->barrier.next, families);
    if (kw_families_count(families)) kw_namespace_set_families(families);
    uv_mutex_init(&sw->barrier.lock);
    uv_timer_init(loop, &sw->poll_timer);
    sw->poll_timer.data = sw;
    return sw;
}

void kw_family_switch_close(struct kw_family_switch *sw) {
    sw->closing = true;
    uv_close((uv_handle_t *)&sw->poll_timer, NULL);
}

void kw_family_switch_free(struct kw_family_switch *sw) {
    while (sw->versions) {
        struct kept *kept = sw->versions;
        sw->versions = kept->older;
        kw_families_free(kept->families);
        kw_free(kept);
    }
    uv_mutex_destroy(&sw->barrier.lock);
    kw_free(sw);
}
