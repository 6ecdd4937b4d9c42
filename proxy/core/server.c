/* The state that threads share, and the broadcasts, walks and barriers over their mailboxes. */
#include "proxy/core/server.h"

#include "base/alloc.h"
#include "cluster/acl/users.h"
#include "proxy/core/worker.h"

const char *kw_server_password_also(const struct kw_server *server, const struct kw_user *user) {
    bool is_stored = server->meta_nodes[0] && user && !user->by_requirepass;
    return is_stored ? "" : kw_server_limits(server)->password_also;
}

struct kw_users *kw_server_users(struct kw_server *server) {
    uv_mutex_lock(&server->users_guard.lock);
    struct kw_users *users = kw_users_ref(server->users);
    uv_mutex_unlock(&server->users_guard.lock);
    return users;
}

/*
 * uv_async_send() returns early if a relaxed load shows a pending wakeup. On arm64, that load can overtake the store of
 * the flag, so the main thread could end that wakeup without seeing the request. The mailbox's lock orders the two.
 */
void kw_server_refresh_topology(struct kw_server *server) {
    /* Coalesce wakeups until the main thread has cleared the flag. */
    if (atomic_exchange(&server->refresh_requested, true)) return;

    uv_mutex_lock(&server->mailbox.lock);
    uv_async_send(&server->mailbox.wakeup);
    uv_mutex_unlock(&server->mailbox.lock);
}

void kw_server_free_handle_data(uv_handle_t *handle) {
    kw_free(handle->data);
}

void kw_server_broadcast(struct kw_server *server, kw_thread_fn *fn, void *ctx) {
    for (unsigned i = 0; i < server->worker_count; i++) kw_mailbox_call(&server->workers[i].mailbox, fn, ctx);
}

struct walk {
    struct kw_server *server;
    unsigned next; /* index of the next worker */
    struct kw_mailbox *home;
    kw_thread_fn *visit, *done;
    void *ctx;
};

/* Visits `worker`, unless it is NULL, and moves on to the next worker that still runs. */
static void walk_step(struct kw_worker *worker, void *ctx) {
    struct walk *walk = ctx;
    if (worker) walk->visit(worker, walk->ctx);
    while (walk->next < walk->server->worker_count) {
        if (kw_mailbox_call(&walk->server->workers[walk->next++].mailbox, walk_step, walk)) return;
    }
    bool posted = kw_mailbox_call(walk->home, walk->done, walk->ctx);
    KW_ASSERT(posted);
    kw_free(walk);
}

void kw_server_walk(struct kw_server *server, struct kw_mailbox *home, kw_thread_fn *visit, kw_thread_fn *done,
                    void *ctx) {
    KW_ASSERT(visit && done);
    struct walk *walk = kw_malloc(sizeof(*walk));
    *walk = (struct walk){server, 0, home, visit, done, ctx};
    walk_step(NULL, walk);
}

struct barrier {
    struct kw_server *server;
    _Atomic unsigned remaining; /* workers that have not reached it yet */
    _Atomic bool failed;        /* `test` has returned false */
    bool (*test)(const struct kw_worker *worker);
    void (*done)(void *ctx, bool passed);
    void *ctx;
};

static void finish_barrier(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct barrier *barrier = ctx;
    KW_ASSERT(atomic_load(&barrier->remaining) == 0);
    barrier->done(barrier->ctx, !atomic_load(&barrier->failed));
    kw_free(barrier);
}

static void reach_barrier(struct kw_worker *worker, void *ctx) {
    struct barrier *barrier = ctx;
    if (worker && barrier->test && !barrier->test(worker)) atomic_store(&barrier->failed, true);
    if (atomic_fetch_sub(&barrier->remaining, 1) == 1)
        kw_mailbox_call(&barrier->server->mailbox, finish_barrier, barrier);
}

void kw_server_barrier(struct kw_server *server, bool (*test)(const struct kw_worker *worker),
                       void (*done)(void *ctx, bool passed), void *ctx) {
    KW_ASSERT(done);
    struct barrier *barrier = kw_malloc(sizeof(*barrier));
    *barrier = (struct barrier){server, server->worker_count, false, test, done, ctx};
    for (unsigned i = 0; i < server->worker_count; i++) {
        if (!kw_mailbox_call(&server->workers[i].mailbox, reach_barrier, barrier)) reach_barrier(NULL, barrier);
    }
}
