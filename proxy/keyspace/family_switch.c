/*
 * See family_switch.h. A phase is set for all workers at once; then it takes effect at each of them by a message, and
 * it is asked again and again whether the writes from before have ended. A phase may come while another one is being
 * entered, and takes its place.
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
#include "lua/registry/mapper.h"
#include "proxy/clients/pause.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/family_barrier.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/watch.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/multi.h"
#include "proxy/upstream/upstream.h"

enum { AGAIN_MS = 2, LATE_MS = 5000 };

/* Any that workers may still be reading. They are few. */
struct kept {
    struct kw_families *families; /* own */
    struct kept *older;
};

struct kw_families_work {
    struct kw_server *server;
    struct kw_names_change change;
    struct kept *kept; /* own; newest first */
    uv_timer_t again;
    enum kw_family_phase phase; /* that is being entered, or was entered last */
    unsigned round;             /* grows with each phase */
    uint64_t began_ms;
    bool closing;
    kw_family_done *done;
    void *ctx;
};

/* ---- At a worker. */

static bool may_write(const struct kw_request *req) {
    static const uint32_t others = KW_REQF_INTERNAL | KW_REQF_READONLY | KW_REQF_LOCAL | KW_REQF_UNBOUNDED;
    if (!req->cmd || req->flags & others || kw_request_is_message(req)) return false;
    return req->skip_total > 0 || req->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

static bool is_under_way(const struct kw_request *req, uint64_t since_us) {
    return req->start_us < since_us && req->state != KW_REQ_DONE && req->state != KW_REQ_REPLICATING && may_write(req);
}

/* Whether no client's write from before is under way. */
static bool clients_are_settled(const struct kw_worker *worker, uint64_t since_us) {
    for (const struct kw_session *session = worker->sessions; session; session = session->next) {
        for (const struct kw_request *req = session->pipeline.queue_head; req; req = req->queue_next) {
            if (is_under_way(req, since_us)) return false;
        }
    }
    return true;
}

/* The same for clients that have left. */
static bool links_are_settled(const struct kw_worker *worker, uint64_t since_us) {
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->all; link; link = link->next) {
            for (const struct kw_request *req = link->head; req; req = req->link_next) {
                if (!req->pipeline && is_under_way(req, since_us)) return false;
            }
        }
    }
    return true;
}

static bool is_settled(const struct kw_worker *worker) {
    uint64_t since_us = atomic_load(&worker->server->names_change->since_us);
    bool held = since_us == UINT64_MAX;
    if (held && (worker->abandoned || worker->put_backs)) return false;
    return clients_are_settled(worker, since_us) && links_are_settled(worker, since_us);
}

/* Whether the client blocks on a key that gets another name. */
static bool blocks_on_moving_key(const struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    if (!req || !session->pipeline.hold || session->pipeline.database) return false;
    if (req->group) req = req->group->parts[0];
    if (!req || !(req->flags & KW_REQF_UNBOUNDED) || !req->frame.chunk || req->frame.rest.bytes) return false;
    return kw_names_change_concerns(session->worker->server->names_change, req->frame.chunk->data + req->frame.off,
                                    req->frame.len);
}

static void end_blocked(struct kw_worker *worker, void *ctx KW_UNUSED) {
    struct kw_session *next;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (blocks_on_moving_key(session)) kw_session_close(session);
    }
}

/* Whether nodes were asked, by an old name, to tell this client of keys. */
static bool hears_by_old_names(const struct kw_session *session) {
    const struct kw_tracking_options *tracking = kw_tracking_options(session);
    return (tracking && tracking->prefixes.argc) || kw_pubsub_is_renamed(session);
}

static void rename_session(struct kw_session *session) {
    const struct kw_names_change *change = session->worker->server->names_change;
    const struct kw_str *queued = kw_transaction_frames(session);
    struct kw_link *watching = kw_watch_link(&session->pipeline);
    if (session->pipeline.database == 0 || kw_transaction_spans_databases(session)) {
        if (queued && kw_names_change_concerns(change, queued->data, queued->len)) kw_transaction_spoil(session);
        if (watching) kw_link_close(watching, "key families changed");
    }
    if (hears_by_old_names(session)) kw_session_close(session);
}

/* The worker has the new families: what it has made by the old ones goes. */
static void rename_all(struct kw_worker *worker, void *ctx KW_UNUSED) {
    const struct kw_names_change *change = worker->server->names_change;
    bool alike = kw_families_store_alike(atomic_load(&change->from), atomic_load(&change->next));
    struct kw_session *next;
    kw_script_mapper_free(worker->keyspace.family_mapper);
    worker->keyspace.family_mapper = NULL;
    kw_free(worker->keyspace.family_uses); /* other numbers */
    worker->keyspace.family_uses = NULL;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        kw_session_select(session, session->pipeline.database);
        if (!alike) rename_session(session);
    }
    if (!alike) kw_tracking_flush_all(worker);
}

/* ---- The phases. */

/* A question to all workers, which the next phase makes void. */
struct asked {
    struct kw_families_work *work;
    unsigned round;
    void (*then)(struct kw_families_work *work, bool good);
};

static void on_asked(void *ctx, bool good) {
    struct asked asked = *(struct asked *)ctx;
    kw_free(ctx);
    if (asked.round == asked.work->round && !asked.work->closing) asked.then(asked.work, good);
}

static void ask(struct kw_families_work *work, bool (*test)(const struct kw_worker *worker),
                void (*then)(struct kw_families_work *work, bool good)) {
    struct asked *asked = kw_calloc(1, sizeof(*asked));
    *asked = (struct asked){work, work->round, then};
    kw_server_barrier(work->server, test, on_asked, asked);
}

static void on_all_done(struct kw_families_work *work, bool good KW_UNUSED) {
    work->done(work->ctx, NULL);
}

/* Commands go on as always. */
static void release(struct kw_families_work *work) {
    atomic_store(&work->change.phase, KW_NAMES_ORDINARY);
    atomic_fetch_and(&work->server->alert.word, ~(uint32_t)KW_ALERT_FAMILIES);
    kw_pause_recheck(work->server);
    ask(work, NULL, on_all_done);
}

static void on_renamed(struct kw_families_work *work, bool good KW_UNUSED) {
    atomic_store(&work->change.from, atomic_load(&work->change.next));
    release(work);
}

static void use_next(struct kw_families_work *work) {
    const struct kw_families *next = atomic_load(&work->change.next);
    kw_space_use_families(next);
    kw_log(KW_LOG_NOTICE, "Key families updated (%zu active).", kw_families_count(next));
    kw_server_broadcast(work->server, rename_all, NULL);
    ask(work, NULL, on_renamed);
}

/* Why the change may not be, after what clients have written; NULL: it may. */
static const char *written(struct kw_families_work *work, char *why, size_t size) {
    uv_mutex_lock(&work->change.lock);
    bool any = work->change.written[0] != '\0';
    snprintf(why, size,
             "A client just wrote key '%s', which this change would make inaccessible. No changes were made. Define a "
             "family before writing its keys, or use FORCE.",
             work->change.written);
    uv_mutex_unlock(&work->change.lock);
    return any && work->phase == KW_FAMILIES_HELD ? why : NULL;
}

static void ask_whether_settled(struct kw_families_work *work);

static void on_again(uv_timer_t *timer) {
    ask_whether_settled(timer->data);
}

static void on_settled(struct kw_families_work *work, bool good) {
    char why[400];
    bool late = work->phase == KW_FAMILIES_CHANGED && kw_clock_ms() - work->began_ms > LATE_MS;
    if (!good && !late) {
        uv_timer_start(&work->again, on_again, AGAIN_MS, 0);
    } else if (work->phase == KW_FAMILIES_CHANGED) {
        use_next(work);
    } else {
        work->done(work->ctx, written(work, why, sizeof(why)));
    }
}

static void ask_whether_settled(struct kw_families_work *work) {
    ask(work, is_settled, on_settled);
}

/* What workers read from now on is watched. */
static void on_watched(struct kw_families_work *work, bool good KW_UNUSED) {
    atomic_store(&work->change.since_us, kw_clock_us());
    ask_whether_settled(work);
}

static void set_phase(struct kw_families_work *work, int phase, uint64_t since_us) {
    atomic_store(&work->change.since_us, since_us);
    atomic_store(&work->change.phase, phase);
    atomic_fetch_or(&work->server->alert.word, KW_ALERT_FAMILIES);
}

static void hold(struct kw_families_work *work) {
    set_phase(work, KW_NAMES_HELD, UINT64_MAX);
    kw_server_broadcast(work->server, end_blocked, NULL);
    ask_whether_settled(work);
}

static void forget_written(struct kw_families_work *work) {
    uv_mutex_lock(&work->change.lock);
    work->change.written[0] = '\0';
    uv_mutex_unlock(&work->change.lock);
}

/* The families of these lines; NULL: a newer version has written them. */
static const struct kw_families *keep(struct kw_families_work *work, const char *lines, char *why, size_t size) {
    if (work->kept && strcmp(kw_families_text(work->kept->families), lines) == 0) return work->kept->families;
    struct kw_families *families = kw_families_new(lines, why, size);
    if (!families) return NULL;
    struct kept *kept = kw_calloc(1, sizeof(*kept));
    *kept = (struct kept){families, work->kept};
    work->kept = kept;
    return families;
}

static void on_unknown(struct kw_families_work *work, bool good KW_UNUSED) {
    work->done(
        work->ctx,
        "A proxy runs an older version that cannot read the new key families. No changes were made. Upgrade that "
        "proxy.");
}

void kw_families_work_enter(void *ctx, enum kw_family_phase phase, const char *lines, kw_family_done *done,
                            void *done_ctx) {
    struct kw_families_work *work = ctx;
    char why[160];
    uv_timer_stop(&work->again);
    work->phase = phase;
    work->round++;
    work->began_ms = kw_clock_ms();
    work->done = done;
    work->ctx = done_ctx;
    if (phase == KW_FAMILIES_SETTLED) {
        release(work);
        return;
    }
    const struct kw_families *next = keep(work, lines, why, sizeof(why));
    if (!next && phase == KW_FAMILIES_CHANGED) {
        kw_log(
            KW_LOG_WARNING,
            "Exiting: cannot read the cluster's key families (%s). Run the same Keyway version as the other proxies.",
            why);
        _exit(1);
    }
    if (!next) {
        ask(work, NULL, on_unknown);
        return;
    }
    atomic_store(&work->change.next, next);
    if (phase == KW_FAMILIES_WATCHED) {
        forget_written(work);
        set_phase(work, KW_NAMES_WATCHED, 0);
        ask(work, NULL, on_watched);
    } else {
        hold(work);
    }
}

/* ---- Start and end. */

struct kw_families_work *kw_families_work_new(uv_loop_t *loop, struct kw_server *server, const char *lines) {
    struct kw_families_work *work = kw_calloc(1, sizeof(*work));
    char why[160];
    work->server = server;
    server->names_change = &work->change;
    const struct kw_families *families = keep(work, lines, why, sizeof(why));
    KW_ASSERT(families); /* the setting was checked */
    atomic_store(&work->change.from, families);
    atomic_store(&work->change.next, families);
    if (kw_families_count(families)) kw_space_use_families(families);
    uv_mutex_init(&work->change.lock);
    uv_timer_init(loop, &work->again);
    work->again.data = work;
    return work;
}

void kw_families_work_close(struct kw_families_work *work) {
    work->closing = true;
    uv_close((uv_handle_t *)&work->again, NULL);
}

void kw_families_work_free(struct kw_families_work *work) {
    while (work->kept) {
        struct kept *kept = work->kept;
        work->kept = kept->older;
        kw_families_free(kept->families);
        kw_free(kept);
    }
    uv_mutex_destroy(&work->change.lock);
    kw_free(work);
}
