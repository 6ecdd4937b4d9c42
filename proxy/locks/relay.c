/*
 * LOCK and SESSION. The arguments go to the metadata leader (proxy/core/worker_leader.h) unchanged, and so does the
 * reply on its way back.
 *
 * A client has one such command in flight, and later pipelined commands wait, as with BLPOP. If the client disconnects
 * first, the service is notified, so that it leaves the wait queue and is not granted an orphaned lock.
 *
 * The proxy implements KEEPALIVE CONNECTION itself. It acquires the lock in a lock session that it renews while the
 * client is connected. All of a connection's locks with the same PX share one session.
 */
#include "proxy/locks/relay.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/acl/check.h"
#include "cluster/catalog/lock_arguments.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/meta/service_call.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/handler.h"
#include "proxy/session/intake.h"

enum { RENEWALS = 3 }; /* per lease period */

/* A lock command in flight. The client's session points to it. */
struct kw_lock_call {
    struct kw_session *session; /* borrowed */
    struct kw_request *req;     /* borrowed; asynchronous until the reply arrives */
    struct kw_meta_call *call;  /* borrowed; valid until the reply arrives */
    char *user;                 /* owned; the ACL user for the session check, or NULL to skip it */
    bool grants, releases;
    struct kw_args keepalive;   /* owned; the ACQUIRE to send in a lock session, without PX and KEEPALIVE; or empty */
    unsigned long long ttl_ms;  /* of that session */
    bool retried;               /* the lock session was lost, and this is the only retry */
    struct {                    /* of LOCK ACQUIRE ... WAIT, for kw_lock_relay_rewind() */
        struct kw_args command; /* owned; empty for other commands */
        uint64_t until_ms;
        struct kw_meta_call *cancel; /* borrowed; the LOCK CANCEL in flight, or NULL */
        bool canceled;               /* LOCK CANCEL has been sent, so a nil reply is not a timeout */
    } wait;
};

/* A lock session that is renewed for as long as the client is connected. */
struct kw_lock_lease {
    struct kw_lock_lease *next;
    struct kw_session *session; /* borrowed */
    struct kw_meta_call *call;  /* borrowed; the renewal in flight, or NULL */
    char *user;                 /* owned; copied from the call that opened it */
    unsigned long long id, ttl_ms;
    uint64_t due_ms;
};

static void lock_free(struct kw_lock_call *lock) {
    if (lock->wait.cancel) kw_meta_client_cancel(lock->session->worker->leader, lock->wait.cancel);
    kw_args_deinit(&lock->wait.command);
    kw_args_deinit(&lock->keepalive);
    kw_free(lock->user);
    kw_free(lock);
}

/* ---- requests ---- */

/* Returns the index of an ACQUIRE option's value, or 0. Skips lock names and owners, which may look like options. */
static size_t find_option(const struct kw_arg *argv, size_t argc, const char *option) {
    size_t at = 2 + kw_lock_count_names(argv + 2, argc - 2);
    for (; at + 1 < argc; at += kw_arg_is(&argv[at], "shared") ? 1 : 2) {
        if (kw_arg_is(&argv[at], option)) return at + 1;
    }
    return 0;
}

static unsigned timeout_ms(const struct kw_worker *worker) {
    return (unsigned)(kw_server_limits(worker->server)->request_timeout_us / 1000);
}

static void send_request(struct kw_lock_call *lock, const struct kw_arg *argv, size_t argc, kw_leader_reply_fn *fn) {
    struct kw_worker *worker = lock->session->worker;
    struct kw_meta_client_call_request request = {
        .argv = argv,
        .argc = argc,
        .user = lock->user,
        .resp = kw_request_resp(lock->req),
        .timeout_ms = timeout_ms(worker),
        .grants = lock->grants,
        .wait_at = lock->grants ? find_option(argv, argc, "wait") : 0,
        .fn = fn,
        .ctx = lock,
    };
    if (request.wait_at) lock->req->plan.flags |= KW_REQF_UNBOUNDED;
    lock->call = kw_meta_client_call(worker->leader, &request);
}

/* Completes the client's command with `reply`. Closes the session first if `disconnected` is set. */
static void finish(struct kw_lock_call *lock, const struct kw_str *reply, bool disconnected) {
    struct kw_session *session = lock->session;
    struct kw_worker *worker = session->worker;
    struct kw_request *req = lock->req;
    session->cold->lock = NULL;
    lock_free(lock);
    if (disconnected) kw_session_close(session);
    req->plan.flags |= KW_REQF_LOCAL;
    kw_async_finish(worker, req, reply);
}

static uint64_t remaining_wait_ms(const struct kw_lock_call *lock) {
    uint64_t now_ms = kw_worker_now_us(lock->session->worker) / 1000;
    return lock->wait.until_ms > now_ms ? lock->wait.until_ms - now_ms : 0;
}

/* Ends a wait without a reply, and returns its command to the input with the remaining time. */
static void rewind_wait(struct kw_lock_call *lock) {
    struct kw_session *session = lock->session;
    const struct kw_args *args = &lock->wait.command;
    struct kw_str command = {0}, dropped = {0};
    size_t wait_at = find_option(args->argv, args->argc, "wait");
    KW_ASSERT(wait_at > 0);
    kw_str_resp_array(&command, args->argc);
    kw_resp_command_append_args(&command, args->argv, wait_at);
    kw_str_resp_count(&command, remaining_wait_ms(lock));
    kw_resp_command_append_args(&command, args->argv + wait_at + 1, args->argc - wait_at - 1);
    kw_str_resp_null(&dropped, kw_request_resp(lock->req));
    lock->req->delivery.is_silent = true;
    finish(lock, &dropped, false);
    kw_intake_prepend(session, command.data, command.len);
    kw_session_resume(session);
    kw_str_deinit(&command);
    kw_str_deinit(&dropped);
}

static bool on_reply(void *ctx, const char *reply, size_t len) {
    struct kw_lock_call *lock = ctx;
    struct kw_str text = {.data = (char *)reply, .len = len};
    /* A client that has disconnected would never release the lock. */
    bool disconnected = lock->grants && kw_session_is_disconnected(lock->session);
    unsigned *held = &lock->session->cold->keepalive_locks;
    if (lock->keepalive.argc && reply[0] == ':') ++*held;
    if (lock->releases && reply[0] != '-' && *held > 0) --*held;
    if (lock->wait.canceled && !disconnected && (reply[0] == '_' || reply[0] == '$') && remaining_wait_ms(lock) > 0) {
        rewind_wait(lock);
        return true;
    }
    finish(lock, &text, disconnected);
    return !disconnected;
}

bool kw_lock_relay_unblock(struct kw_session *session, bool error) {
    struct kw_lock_call *lock = session->cold ? session->cold->lock : NULL;
    struct kw_str reply = {0};
    if (!lock || !(lock->req->plan.flags & KW_REQF_UNBOUNDED)) return false;
    if (error)
        kw_str_resp_error(&reply, "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    else
        kw_str_resp_null(&reply, kw_request_resp(lock->req));
    /* A concurrent grant is released, because the client's reply reports failure. */
    kw_meta_client_cancel(session->worker->leader, lock->call);
    finish(lock, &reply, false);
    kw_str_deinit(&reply);
    return true;
}

/* ---- moving a wait to another process ---- */

static void remember_wait(struct kw_lock_call *lock, const struct kw_command_call *call) {
    size_t wait_at = find_option(call->argv, call->argc, "wait");
    uint64_t wait_ms;
    if (!wait_at || !find_option(call->argv, call->argc, "owner") ||
        !kw_arg_uint(call->argv[wait_at], UINT32_MAX, &wait_ms))
        return;
    kw_args_add(&lock->wait.command, call->argv, call->argc);
    lock->wait.until_ms = kw_worker_now_us(lock->session->worker) / 1000 + wait_ms;
}

static bool on_wait_canceled(void *ctx, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    ((struct kw_lock_call *)ctx)->wait.cancel = NULL;
    return true;
}

/* The service orders LOCK CANCEL with a concurrent grant, and replies to the wait with either nil or the token. */
static void cancel_wait(struct kw_lock_call *lock) {
    KW_ASSERT(!lock->wait.canceled && !lock->wait.cancel);
    struct kw_worker *worker = lock->session->worker;
    const struct kw_arg *argv = lock->wait.command.argv;
    struct kw_args cancel = {0};
    size_t argc = lock->wait.command.argc;
    kw_args_add_text(&cancel, "LOCK");
    kw_args_add_text(&cancel, "CANCEL");
    kw_args_add(&cancel, argv + 2, kw_lock_count_names(argv + 2, argc - 2));
    kw_args_add(&cancel, argv + find_option(argv, argc, "owner") - 1, 2);
    lock->wait.cancel =
        kw_service_call_leader(worker->leader, cancel.argv, cancel.argc, timeout_ms(worker), on_wait_canceled, lock);
    lock->wait.canceled = true;
    kw_args_deinit(&cancel);
}

bool kw_lock_relay_rewind(struct kw_session *session, bool may_lose_place) {
    struct kw_lock_call *lock = session->cold ? session->cold->lock : NULL;
    struct kw_meta_client *leader = session->worker->leader;
    /* A cancellation that is resent after an election would also end the wait's next attempt. */
    if (!lock) return !(session->cold && session->cold->lock_rewound && kw_meta_client_is_canceling(leader));
    bool waits = lock->req->plan.flags & KW_REQF_UNBOUNDED && remaining_wait_ms(lock) > 0;
    if (!waits || lock->wait.canceled || lock->req->delivery.is_silent || session->pipeline.inflight > 1) return false;
    if (find_option(lock->wait.command.argv, lock->wait.command.argc, "req")) {
        kw_meta_client_cancel(leader, lock->call);
        session->cold->lock_rewound = true;
        rewind_wait(lock);
    } else if (may_lose_place) {
        cancel_wait(lock);
    }
    return false;
}

/* ---- KEEPALIVE CONNECTION ---- */

static bool same_user(const char *a, const char *b) {
    return a && b ? strcmp(a, b) == 0 : a == b;
}

/* A connection that authenticates as another user needs another session. */
static struct kw_lock_lease **find_lease(struct kw_session *session, unsigned long long ttl_ms, const char *user) {
    struct kw_lock_lease **at = &session->cold->leases;
    while (*at && ((*at)->ttl_ms != ttl_ms || !same_user((*at)->user, user))) at = &(*at)->next;
    return at;
}

static void drop_lease(struct kw_lock_lease **at) {
    struct kw_lock_lease *lease = *at;
    *at = lease->next;
    if (lease->call) kw_meta_client_cancel(lease->session->worker->leader, lease->call);
    kw_free(lease->user);
    kw_free(lease);
}

static bool on_renewed(void *ctx, const char *reply, size_t len KW_UNUSED) {
    struct kw_lock_lease *lease = ctx;
    lease->call = NULL;
    /* After an error, retry on the next tick. */
    if (reply[0] == '-') lease->due_ms = 0;
    if (reply[0] == ':' && reply[1] == '0') drop_lease(find_lease(lease->session, lease->ttl_ms, lease->user));
    return true;
}

static void renew(struct kw_lock_lease *lease, uint64_t now_ms) {
    KW_ASSERT(!lease->call);
    char id[24];
    int len = snprintf(id, sizeof(id), "%llu", lease->id);
    const struct kw_arg argv[] = {{"SESSION", 7}, {"KEEP", 4}, {id, (size_t)len}};
    struct kw_meta_client_call_request request = {.argv = argv,
                                                  .argc = KW_ARRAY_LEN(argv),
                                                  .user = lease->user,
                                                  .resp = 2,
                                                  .timeout_ms =
                                                      (unsigned)(lease->ttl_ms < 60000 ? lease->ttl_ms : 60000),
                                                  .fn = on_renewed,
                                                  .ctx = lease};
    lease->due_ms = now_ms + lease->ttl_ms / RENEWALS;
    lease->call = kw_meta_client_call(lease->session->worker->leader, &request);
}

void kw_lock_relay_tick(struct kw_session *session) {
    uint64_t now_ms = kw_worker_now_us(session->worker) / 1000;
    for (struct kw_lock_lease *lease = session->cold->leases; lease; lease = lease->next) {
        if (!lease->call && now_ms >= lease->due_ms) renew(lease, now_ms);
    }
}

static struct kw_lock_lease *add_lease(struct kw_session *session, const struct kw_lock_session *lock_session) {
    struct kw_session_cold *cold = kw_session_cold(session);
    struct kw_lock_lease *lease = kw_malloc(sizeof(*lease));
    *lease = (struct kw_lock_lease){
        .next = cold->leases, .session = session, .id = lock_session->id, .ttl_ms = lock_session->ttl_ms};
    if (lock_session->user) lease->user = kw_strdup(lock_session->user);
    cold->leases = lease;
    return lease;
}

void kw_lock_relay_each_session(const struct kw_session *session,
                                void (*visit)(void *ctx, const struct kw_lock_session *), void *ctx) {
    for (const struct kw_lock_lease *lease = session->cold ? session->cold->leases : NULL; lease; lease = lease->next)
        visit(ctx, &(struct kw_lock_session){lease->id, lease->ttl_ms, lease->user});
}

void kw_lock_relay_restore_session(struct kw_session *session, const struct kw_lock_session *lock_session) {
    if (!kw_worker_leader(session->worker)) return; /* 'meta-nodes' was removed, so the lease expires */
    renew(add_lease(session, lock_session), kw_worker_now_us(session->worker) / 1000);
}

static kw_leader_reply_fn on_opened, on_keepalive_reply;

/* Sends the command in the connection's lock session, and opens one first if necessary. */
static void send_keepalive(struct kw_lock_call *lock) {
    struct kw_lock_lease *lease = *find_lease(lock->session, lock->ttl_ms, lock->user);
    char number[24];
    snprintf(number, sizeof(number), "%llu", lease ? lease->id : lock->ttl_ms);
    const struct kw_arg open[] = {{"SESSION", 7}, {"OPEN", 4}, {"PX", 2}, kw_arg_of(number)};
    lock->grants = lease != NULL;
    if (lease) {
        struct kw_args acquire = {0};
        kw_args_add(&acquire, lock->keepalive.argv, lock->keepalive.argc);
        kw_args_add_text(&acquire, "SESSION");
        kw_args_add_text(&acquire, number);
        send_request(lock, acquire.argv, acquire.argc, on_keepalive_reply);
        kw_args_deinit(&acquire);
    } else {
        send_request(lock, open, KW_ARRAY_LEN(open), on_opened);
    }
}

static bool on_opened(void *ctx, const char *reply, size_t len) {
    struct kw_lock_call *lock = ctx;
    if (reply[0] != ':') return on_reply(lock, reply, len);
    struct kw_lock_session opened = {kw_arg_digits(reply + 1, reply + len), lock->ttl_ms, lock->user};
    struct kw_lock_lease *lease = add_lease(lock->session, &opened);
    lease->due_ms = kw_worker_now_us(lock->session->worker) / 1000 + lease->ttl_ms / RENEWALS;
    send_keepalive(lock);
    return true;
}

static bool on_keepalive_reply(void *ctx, const char *reply, size_t len) {
    struct kw_lock_call *lock = ctx;
    if (lock->retried || !kw_resp_is_error(reply, len, "NOSESSION")) return on_reply(lock, reply, len);
    struct kw_lock_lease **lease = find_lease(lock->session, lock->ttl_ms, lock->user);
    if (*lease) drop_lease(lease);
    lock->retried = true;
    send_keepalive(lock);
    return true;
}

/* Copies the arguments of a KEEPALIVE command, and returns its lease in milliseconds, or 0 after an error. */
static long long copy_keepalive_args(const struct kw_command_call *call, size_t keepalive_at, struct kw_args *args) {
    size_t px = find_option(call->argv, call->argc, "px"), ex = find_option(call->argv, call->argc, "ex");
    size_t ttl_at = px ? px : ex;
    uint64_t ttl = 0;
    if (!kw_arg_is(&call->argv[keepalive_at], "connection") || !px == !ex ||
        !kw_arg_uint(call->argv[ttl_at], INT64_MAX / 1000, &ttl) || ttl == 0 ||
        find_option(call->argv, call->argc, "session")) {
        kw_str_resp_error(
            call->out, "ERR syntax error: KEEPALIVE CONNECTION requires PX or EX, and cannot be combined with SESSION");
        return 0;
    }
    for (size_t i = 0; i < call->argc; i++) {
        bool skip = i == keepalive_at || i + 1 == keepalive_at || i == ttl_at || i + 1 == ttl_at;
        if (!skip) kw_args_add(args, &call->argv[i], 1);
    }
    return (long long)(px ? ttl : ttl * 1000);
}

/* ---- commands ---- */

void kw_lock_relay_on_disconnect(struct kw_session *session) {
    if (!session->cold) return;
    struct kw_lock_call *lock = session->cold->lock;
    while (session->cold->leases) drop_lease(&session->cold->leases);
    if (!lock) return;
    session->cold->lock = NULL;
    kw_async_end(session->worker, lock->req);
    kw_request_free(session->worker, lock->req);
    kw_meta_client_cancel(session->worker->leader, lock->call);
    lock_free(lock);
}

/* Returns false and writes an error if no metadata service is configured. */
static bool has_service(struct kw_command_call *call) {
    if (kw_worker_leader(call->session->worker)) return true;
    kw_str_resp_error(call->out, "ERR No metadata service is configured, and locks require one. Set 'meta-nodes'.");
    return false;
}

static struct kw_lock_call *begin_call(struct kw_command_call *call, bool grants) {
    struct kw_session *session = call->session;
    struct kw_lock_call *lock = kw_calloc(1, sizeof(*lock));
    lock->session = session;
    lock->grants = grants;
    lock->req = kw_request_enqueue_async(&session->pipeline, call->cmd);
    /* Keep reading from the client, to detect a disconnect. */
    lock->req->plan.flags &= ~(uint32_t)KW_REQF_LOCAL;
    kw_request_enqueue_add_flags(lock->req, KW_REQF_EXCLUSIVE);
    kw_session_cold(session)->lock = lock;
    return lock;
}

/* Returns true if the command may name a session. A false positive only adds a check. */
static bool may_use_session(const struct kw_command_call *call) {
    for (size_t i = 0; i < call->argc; i++) {
        if (kw_arg_is(&call->argv[i], "session")) return true;
    }
    return false;
}

static bool is_acquire(const struct kw_arg *argv, size_t argc) {
    return argc >= 2 && kw_arg_is(&argv[0], "lock") && kw_arg_is(&argv[1], "acquire");
}

bool kw_lock_relay_defer_new_holder(const struct kw_call *call) {
    struct kw_session *session = call->session;
    if (!is_acquire(call->argv, call->argc) || !find_option(call->argv, call->argc, "keepalive")) return false;
    if (kw_flow_control_holds_locks(session) || kw_flow_control_is_in_transaction(session)) return false;

    session->wait_unpause = true;
    return true;
}

void kw_lock_relay_cmd(struct kw_command_call *call) {
    bool grants = is_acquire(call->argv, call->argc);
    size_t keepalive_at = grants ? find_option(call->argv, call->argc, "keepalive") : 0;
    struct kw_args keepalive = {0};
    long long ttl_ms = 0;
    /* After a stall, this could take over the wait of the retry that the client has since sent elsewhere. */
    if (grants && kw_session_is_disconnected(call->session)) {
        kw_str_resp_error(call->out, "ERR the client closed its side of the connection, so the lock was not requested. "
                                     "Keep the connection open until the reply arrives");
        return;
    }
    if (!has_service(call) || (keepalive_at && !(ttl_ms = copy_keepalive_args(call, keepalive_at, &keepalive)))) return;
    struct kw_lock_call *lock = begin_call(call, grants);
    const struct kw_user *user = call->session->user;
    if ((keepalive_at || may_use_session(call)) && !kw_acl_check_administers_locks(user))
        lock->user = kw_strdup(user->name);
    lock->keepalive = keepalive;
    lock->ttl_ms = (unsigned long long)ttl_ms;
    lock->releases = kw_arg_is(&call->argv[0], "lock") && kw_arg_is(&call->argv[1], "release");
    if (grants) remember_wait(lock, call);
    if (keepalive_at)
        send_keepalive(lock);
    else
        send_request(lock, call->argv, call->argc, on_reply);
}
