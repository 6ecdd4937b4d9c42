/* See server.h. Threads give each other a flag, a number, or a message in the main thread's mailbox. */
#include "proxy/core/server.h"

#include "base/alloc.h"
#include "base/base.h"
#include "base/warning.h"
#include "cluster/acl/users.h"
#include "proxy/core/worker.h"

struct kw_users *kw_server_users(struct kw_server *server) {
    uv_mutex_lock(&server->users_lock);
    struct kw_users *users = kw_users_ref(server->users);
    uv_mutex_unlock(&server->users_lock);
    return users;
}

void kw_server_topology_doubt(struct kw_server *server) {
    /* One wake-up is enough until the main thread has looked. */
    if (!atomic_exchange(&server->topology_doubt, true)) uv_async_send(&server->mailbox.wakeup);
}

bool kw_server_has_room(struct kw_server *server, int any) {
    if (kw_client_limit_allows_link(&server->client_limit, any)) return true;
    kw_trouble(
        "clients", 1,
        "Out of file descriptors for dedicated backend connections. Blocking commands, WATCH, client tracking and "
        "large values must wait. Raise the limit (`ulimit -n`, or LimitNOFILE= with systemd) to twice 'maxclients'.");
    return false;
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
static void walk_on(struct kw_worker *worker, void *ctx) {
    struct walk *walk = ctx;
    if (worker) walk->visit(worker, walk->ctx);
    while (walk->next < walk->server->worker_count) {
        if (kw_mailbox_call(&walk->server->workers[walk->next++].mailbox, walk_on, walk)) return;
    }
    bool posted = kw_mailbox_call(walk->home, walk->done, walk->ctx);
    KW_ASSERT(posted);
    kw_free(walk);
}

void kw_server_walk(struct kw_server *server, struct kw_mailbox *home, kw_thread_fn *visit, kw_thread_fn *done,
                    void *ctx) {
    struct walk *walk = kw_malloc(sizeof(*walk));
    *walk = (struct walk){server, 0, home, visit, done, ctx};
    walk_on(NULL, walk);
}

struct barrier {
    struct kw_server *server;
    _Atomic unsigned left; /* workers that have not reached it yet */
    _Atomic bool refused;  /* `test` has returned false */
    bool (*test)(const struct kw_worker *worker);
    void (*done)(void *ctx, bool good);
    void *ctx;
};

static void all_passed(struct kw_worker *worker KW_UNUSED, void *ctx) {
    struct barrier *barrier = ctx;
    barrier->done(barrier->ctx, !atomic_load(&barrier->refused));
    kw_free(barrier);
}

static void pass_one(struct kw_worker *worker, void *ctx) {
    struct barrier *barrier = ctx;
    if (worker && barrier->test && !barrier->test(worker)) atomic_store(&barrier->refused, true);
    if (atomic_fetch_sub(&barrier->left, 1) == 1) kw_mailbox_call(&barrier->server->mailbox, all_passed, barrier);
}

void kw_server_barrier(struct kw_server *server, bool (*test)(const struct kw_worker *worker),
                       void (*done)(void *ctx, bool good), void *ctx) {
    struct barrier *barrier = kw_malloc(sizeof(*barrier));
    *barrier = (struct barrier){server, server->worker_count, false, test, done, ctx};
    for (unsigned i = 0; i < server->worker_count; i++) {
        if (!kw_mailbox_call(&server->workers[i].mailbox, pass_one, barrier)) pass_one(NULL, barrier);
    }
}
