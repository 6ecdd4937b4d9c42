/* See server.h. Threads give each other a flag, a number, or a message in the main thread's mailbox. */
#include "proxy/core/server.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/warning.h"
#include "cluster/acl/users.h"
#include "proxy/core/worker.h"

uint64_t kw_server_next_client_id(struct kw_server *server) {
    return atomic_fetch_add(&server->next_client_id, 1);
}

struct kw_users *kw_server_users(struct kw_server *server) {
    uv_mutex_lock(&server->users_lock);
    struct kw_users *users = kw_users_ref(server->users);
    uv_mutex_unlock(&server->users_lock);
    return users;
}

enum kw_permit kw_server_permits(struct kw_server *server, const struct kw_arg *name, const struct kw_arg *password,
                                 const char *command) {
    const struct kw_command *cmd = kw_command_by_full_name(command, strlen(command));
    struct kw_users *users = kw_server_users(server);
    const struct kw_user *user = name->len ? kw_users_find(users, name) : users->default_user;
    bool known = kw_user_accepts(user, password, kw_server_limits(server)->password_also), allowed = false;
    KW_ASSERT(cmd);
    for (size_t i = 0; known && i < user->selector_count; i++) {
        allowed |= kw_selector_allows_command(&user->selectors[i], cmd, NULL);
    }
    kw_users_unref(users);
    return allowed ? KW_PERMITTED : known ? KW_NOT_PERMITTED : KW_WRONG_LOGIN;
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

void kw_server_post(struct kw_server *server, struct kw_message *message) {
    kw_mailbox_post(&server->mailbox, message);
}

struct barrier {
    struct kw_message back; /* to the main thread */
    struct kw_server *server;
    _Atomic unsigned left; /* workers that have not come to it yet */
    _Atomic bool refused;  /* one of them said no */
    bool (*test)(const struct kw_worker *worker);
    void (*done)(void *ctx, bool good);
    void *ctx;
    struct barrier_part {
        struct kw_message message;
        struct barrier *barrier;
    } parts[];
};

static void all_passed(struct kw_worker *worker, struct kw_message *message) {
    struct barrier *barrier = KW_CONTAINER_OF(message, struct barrier, back);
    (void)worker;
    barrier->done(barrier->ctx, !atomic_load(&barrier->refused));
    kw_free(barrier);
}

static void pass_one(struct kw_worker *worker, struct kw_message *message) {
    struct barrier *barrier = KW_CONTAINER_OF(message, struct barrier_part, message)->barrier;
    if (worker && barrier->test && !barrier->test(worker)) atomic_store(&barrier->refused, true);
    if (atomic_fetch_sub(&barrier->left, 1) == 1) kw_server_post(barrier->server, &barrier->back);
}

void kw_server_barrier(struct kw_server *server, bool (*test)(const struct kw_worker *worker),
                       void (*done)(void *ctx, bool good), void *ctx) {
    struct barrier *barrier = kw_calloc(1, sizeof(*barrier) + server->worker_count * sizeof(barrier->parts[0]));
    barrier->back.run = all_passed;
    barrier->server = server;
    barrier->test = test;
    barrier->done = done;
    barrier->ctx = ctx;
    atomic_init(&barrier->left, server->worker_count);
    unsigned count = server->worker_count; /* the last worker may end the barrier at once */
    for (unsigned i = 0; i < count; i++) {
        struct barrier_part *part = &barrier->parts[i];
        part->message.run = pass_one;
        part->barrier = barrier;
        if (!kw_worker_post(&server->workers[i], &part->message)) pass_one(NULL, &part->message);
    }
}
