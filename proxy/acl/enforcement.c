/*
 * Reports the enforced version with KEYWAY PROXY ENFORCED. A change waits by repeating that command. A blocking one
 * would hold up the later commands on its connection, so two proxies with a change each would wait for each other.
 */
#include "proxy/acl/enforcement.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/resp.h"
#include "base/safety_times.h"
#include "cluster/acl/freshness.h"
#include "proxy/acl/user_store.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/restore_gate.h"
#include "proxy/meta/sync.h"

enum { TICK_MS = 100, POLL_MS = 2, AWAIT_MS = KW_USERS_SILENT_MS + KW_USERS_CATCH_UP_MS };

struct kw_enforcement {
    struct kw_server *server; /* borrowed */
    struct kw_acl_freshness freshness;
    struct kw_users_change *awaited; /* oldest first */
    uint64_t published, enforced;    /* the versions that were sent to the workers, and that all of them use */
    uint64_t reported_ms;
    unsigned barriers, reports; /* in flight; only the last barrier covers `published` */
    uv_timer_t timer;
    bool closed;
};

static void on_timer(uv_timer_t *timer);

/* ---- Reports */

static void finish_first(struct kw_enforcement *enforcement, bool is_enforced) {
    struct kw_users_change *change = enforcement->awaited;
    enforcement->awaited = change->next;
    if (!is_enforced) {
        kw_str_clear(&change->reply);
        kw_str_resp_error(&change->reply, "INDOUBT The change is stored, but a proxy has not confirmed it, and may "
                                          "still apply the old rules. Run `keyway-cli status` to check the proxies.");
    }
    change->done(change);
}

static void on_reported(void *ctx, int err, const char *reply, size_t len) {
    struct kw_enforcement *enforcement = ctx;
    KW_ASSERT(enforcement->reports > 0);
    enforcement->reports--;
    if (err || reply[0] != ':') return;
    uint64_t lowest = kw_arg_digits(reply + 1, reply + len);
    while (enforcement->awaited && enforcement->awaited->version <= lowest) finish_first(enforcement, true);
}

static void report(struct kw_enforcement *enforcement) {
    struct kw_server *server = enforcement->server;
    enforcement->reported_ms = kw_clock_ms();
    enforcement->reports += kw_meta_client_command(kw_meta_sync_client(server->meta_sync), on_reported, enforcement,
                                                   "KEYWAY PROXY ENFORCED %s %llu", server->info.run_id,
                                                   (unsigned long long)enforcement->enforced) == 0;
}

static void on_workers_updated(void *ctx, bool passed KW_UNUSED) {
    struct kw_enforcement *enforcement = ctx;
    KW_ASSERT(enforcement->barriers > 0);
    if (--enforcement->barriers > 0 || enforcement->closed) return;
    enforcement->enforced = enforcement->published;
    report(enforcement);
}

void kw_enforcement_on_published(struct kw_enforcement *enforcement, uint64_t version) {
    if (enforcement->closed) return;
    enforcement->published = version;
    enforcement->barriers++;
    kw_server_barrier(enforcement->server, NULL, on_workers_updated, enforcement);
}

void kw_enforcement_await(struct kw_enforcement *enforcement, struct kw_users_change *change, uint64_t version) {
    struct kw_users_change **last = &enforcement->awaited;
    while (*last) last = &(*last)->next;
    *last = change;
    change->next = NULL;
    change->version = version;
    change->due_ms = kw_clock_ms() + AWAIT_MS;
    if (enforcement->closed) {
        finish_first(enforcement, false);
    } else {
        uv_timer_start(&enforcement->timer, on_timer, POLL_MS, 0);
    }
}

/* ---- Stalls */

static void publish_deadline(const struct kw_enforcement *enforcement) {
    struct kw_server *server = enforcement->server;
    bool awaits_gate = kw_restore_gate_is_rechecking(server->restore_gate);
    atomic_store(&server->users_guard.deadline_ms,
                 awaits_gate ? 0 : kw_acl_freshness_deadline_ms(&enforcement->freshness));
}

/*
 * After a stall, the leader must wait for this proxy again before the read runs. Otherwise, it could confirm a change
 * that follows the read.
 */
void kw_enforcement_begin_read(struct kw_enforcement *enforcement) {
    if (!kw_acl_freshness_deadline_ms(&enforcement->freshness)) report(enforcement);
    kw_acl_freshness_begin_read(&enforcement->freshness);
}

void kw_enforcement_end_read(struct kw_enforcement *enforcement) {
    kw_acl_freshness_end_read(&enforcement->freshness);
    publish_deadline(enforcement);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_enforcement *enforcement = timer->data;
    uint64_t now_ms = kw_clock_ms();
    bool is_connected = kw_meta_sync_has_leader(enforcement->server->meta_sync);
    kw_restore_gate_on_stall(enforcement->server->restore_gate, now_ms - enforcement->freshness.noted_ms);
    bool has_stalled = kw_acl_freshness_note_time(&enforcement->freshness, now_ms, is_connected);
    publish_deadline(enforcement);
    if (has_stalled) kw_user_store_refresh(enforcement->server->user_store);

    while (enforcement->awaited && now_ms >= enforcement->awaited->due_ms) finish_first(enforcement, false);
    bool polls = enforcement->awaited && enforcement->reports == 0;
    if (polls || now_ms - enforcement->reported_ms >= KW_USERS_REPORT_MS) report(enforcement);
    uv_timer_start(timer, on_timer, enforcement->awaited ? POLL_MS : TICK_MS, 0);
}

/* The whole worker waits, which only prolongs the stall. Holding back commands would still deliver messages. */
void kw_enforcement_renew(struct kw_worker *worker) {
    uint64_t deadline_ms;
    while ((deadline_ms = atomic_load(&worker->server->users_guard.deadline_ms)) <= kw_clock_ms()) {
        uv_sleep(1);
        worker->clock.now_valid = false;
    }
    worker->users_deadline_us = deadline_ms * 1000;
    kw_user_store_update_worker(worker, NULL);
    if (worker->server->is_restoring) kw_restore_gate_update_worker(worker, NULL);
}

/* ---- Lifecycle */

struct kw_enforcement *kw_enforcement_new(uv_loop_t *loop, struct kw_server *server) {
    struct kw_enforcement *enforcement = kw_malloc(sizeof(*enforcement));
    *enforcement = (struct kw_enforcement){.server = server, .freshness.noted_ms = kw_clock_ms()};
    publish_deadline(enforcement);
    uv_timer_init(loop, &enforcement->timer);
    enforcement->timer.data = enforcement;
    uv_timer_start(&enforcement->timer, on_timer, 0, 0);
    return enforcement;
}

void kw_enforcement_close(struct kw_enforcement *enforcement) {
    KW_ASSERT(!enforcement->closed);
    enforcement->closed = true;
    while (enforcement->awaited) finish_first(enforcement, false);
    uv_close((uv_handle_t *)&enforcement->timer, NULL);
}
