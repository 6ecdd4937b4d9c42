/*
 * LOCK and SESSION: the metadata service answers them. The words go to its leader (proxy/core/leader.h) as the client
 * has sent them, and the reply comes back in the same way.
 *
 * A client has one such command at a time: what is behind it in a pipeline waits, as behind BLPOP. If the client leaves
 * first, the service is told, so that it neither waits in a queue nor gets a lock that nobody holds.
 *
 * KEEPALIVE CONNECTION is the proxy's own. The lock is taken in a session of the service that lives as long as the
 * client's connection: the proxy renews it, and so all locks of the connection that have the same PX.
 */
#include "proxy/locks/lock.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/reader.h"
#include "cluster/acl/check.h"
#include "proxy/core/leader.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/locks/emulation.h"
#include "proxy/locks/handlers.h"
#include "proxy/request/visit.h"

enum { RENEWALS = 3 }; /* in the time of a lease */

/* A command under way; the session has a pointer to it. */
struct kw_lock_call {
    struct kw_session *session;  /* borrowed */
    struct kw_request *req;      /* borrowed; asynchronous until the reply is here */
    struct kw_leader_call *call; /* borrowed; valid until then, too */
    char *user;                  /* own; the ACL user that the service checks sessions against; NULL: no check */
    bool grants;
    bool library;               /* the words are those of a lock library: see locks/emulation.h */
    struct kw_lock_words *kept; /* own; with KEEPALIVE: the command, to be sent in a session; else NULL */
    bool again;                 /* its session was lost; it is tried in a new one, once */
};

/* A copy of the words of ACQUIRE, without PX and KEEPALIVE, with room for SESSION and its id. */
struct kw_lock_words {
    struct kw_str bytes; /* own */
    unsigned long long ttl_ms;
    size_t argc;
    struct kw_arg argv[];
};

/* A session of the service that a connection keeps. */
struct kw_lock_lease {
    struct kw_lock_lease *next;
    struct kw_session *session;  /* borrowed */
    struct kw_leader_call *call; /* borrowed; a renewal under way, or NULL */
    char *user;                  /* own; as in the call that opened it */
    unsigned long long id, ttl_ms;
    uint64_t due_ms;
};

static void lock_free(struct kw_lock_call *lock) {
    if (lock->kept) kw_str_deinit(&lock->kept->bytes);
    kw_free(lock->kept);
    kw_free(lock->user);
    kw_free(lock);
}

/* ---- asking ---- */

/* Where the value of an option of ACQUIRE is; 0: there is none. Names and owners may be words like it. */
static size_t find_option(const struct kw_arg *argv, size_t argc, const char *word) {
    size_t at = 3;
    while (at < argc && !kw_arg_is(&argv[at], "owner")) at++;
    for (at += 2; at + 1 < argc; at += kw_arg_is(&argv[at], "shared") ? 1 : 2) {
        if (kw_arg_is(&argv[at], word)) return at + 1;
    }
    return 0;
}

typedef bool on_answer(void *ctx, const char *reply, size_t len);

static void ask(struct kw_lock_call *lock, const struct kw_arg *argv, size_t argc, on_answer *fn) {
    struct kw_worker *worker = lock->session->worker;
    struct kw_leader_ask ask = {
        .argv = argv,
        .argc = argc,
        .user = lock->user,
        .resp = kw_request_resp(lock->req),
        .timeout_ms = (unsigned)(kw_server_limits(worker->server)->request_timeout_us / 1000),
        .grants = lock->grants,
        .any_reply = lock->library,
        .wait_at = lock->grants && !lock->library ? find_option(argv, argc, "wait") : 0,
        .fn = fn,
        .ctx = lock,
    };
    if (ask.wait_at) lock->req->flags |= KW_REQF_UNBOUNDED;
    lock->call = kw_leader_ask(worker->leader, &ask);
}

/* Whether the client has closed its side: then a lock is not for it, since nobody would give it back. */
static bool is_gone(const struct kw_lock_call *lock) {
    return lock->grants && kw_session_has_left(lock->session);
}

/* The client's command ends with this reply. `gone`: nobody reads it. */
static void finish(struct kw_lock_call *lock, const struct kw_str *reply, bool gone) {
    struct kw_session *session = lock->session;
    struct kw_worker *worker = session->worker;
    struct kw_request *req = lock->req;
    session->rare->lock = NULL;
    lock_free(lock);
    if (gone) kw_session_close(session);
    req->flags |= KW_REQF_LOCAL;
    kw_request_finish_async(worker, req, reply);
}

static bool on_reply(void *ctx, const char *reply, size_t len) {
    struct kw_lock_call *lock = ctx;
    struct kw_str text = {.data = (char *)reply, .len = len};
    bool gone = is_gone(lock);
    if (lock->library) kw_recipe_note(lock->session, reply, len);
    finish(lock, &text, gone);
    return !gone;
}

bool kw_lock_unblock(struct kw_session *session, bool error) {
    struct kw_lock_call *lock = session->rare ? session->rare->lock : NULL;
    struct kw_str reply = {0};
    if (!lock || !(lock->req->flags & KW_REQF_UNBOUNDED)) return false;
    if (error)
        kw_str_resp_error(&reply, "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    else
        kw_str_resp_null(&reply, kw_request_resp(lock->req));
    /* A lock that is granted at this moment is given back: the client is told that it has none. */
    kw_leader_leave(session->worker->leader, lock->call);
    finish(lock, &reply, false);
    kw_str_deinit(&reply);
    return true;
}

/* ---- KEEPALIVE CONNECTION ---- */

static bool same_user(const char *a, const char *b) {
    return a && b ? strcmp(a, b) == 0 : a == b;
}

/* A connection that authenticates as another user needs another session. */
static struct kw_lock_lease **find_lease(struct kw_session *session, unsigned long long ttl_ms, const char *user) {
    struct kw_lock_lease **at = &session->rare->leases;
    while (*at && ((*at)->ttl_ms != ttl_ms || !same_user((*at)->user, user))) at = &(*at)->next;
    return at;
}

static void drop_lease(struct kw_lock_lease **at) {
    struct kw_lock_lease *lease = *at;
    *at = lease->next;
    if (lease->call) kw_leader_leave(lease->session->worker->leader, lease->call);
    kw_free(lease->user);
    kw_free(lease);
}

static bool on_renewed(void *ctx, const char *reply, size_t len) {
    struct kw_lock_lease *lease = ctx;
    (void)len;
    lease->call = NULL;
    /* After an error it is tried again at the next tick. */
    if (reply[0] == '-') lease->due_ms = 0;
    if (reply[0] == ':' && reply[1] == '0') drop_lease(find_lease(lease->session, lease->ttl_ms, lease->user));
    return true;
}

static void renew(struct kw_lock_lease *lease, uint64_t now_ms) {
    char id[24];
    int len = snprintf(id, sizeof(id), "%llu", lease->id);
    const struct kw_arg argv[] = {{"SESSION", 7}, {"KEEP", 4}, {id, (size_t)len}};
    struct kw_leader_ask ask = {.argv = argv,
                                .argc = KW_ARRAY_LEN(argv),
                                .user = lease->user,
                                .resp = 2,
                                .timeout_ms = (unsigned)(lease->ttl_ms < 60000 ? lease->ttl_ms : 60000),
                                .fn = on_renewed,
                                .ctx = lease};
    lease->due_ms = now_ms + lease->ttl_ms / RENEWALS;
    lease->call = kw_leader_ask(lease->session->worker->leader, &ask);
}

void kw_lock_tick(struct kw_session *session) {
    uint64_t now_ms = kw_worker_now_us(session->worker) / 1000;
    for (struct kw_lock_lease *lease = session->rare->leases; lease; lease = lease->next) {
        if (!lease->call && now_ms >= lease->due_ms) renew(lease, now_ms);
    }
}

static on_answer on_opened, on_kept;

/* Sends the command in the connection's session, which is opened first if there is none. */
static void ask_kept(struct kw_lock_call *lock) {
    struct kw_lock_words *kept = lock->kept;
    struct kw_lock_lease *lease = *find_lease(lock->session, kept->ttl_ms, lock->user);
    char number[24];
    int len = snprintf(number, sizeof(number), "%llu", lease ? lease->id : kept->ttl_ms);
    const struct kw_arg open[] = {{"SESSION", 7}, {"OPEN", 4}, {"PX", 2}, {number, (size_t)len}};
    lock->grants = lease != NULL;
    if (lease) {
        kept->argv[kept->argc] = open[0];
        kept->argv[kept->argc + 1] = open[3];
        ask(lock, kept->argv, kept->argc + 2, on_kept);
    } else {
        ask(lock, open, KW_ARRAY_LEN(open), on_opened);
    }
}

static bool on_opened(void *ctx, const char *reply, size_t len) {
    struct kw_lock_call *lock = ctx;
    if (reply[0] != ':') return on_reply(lock, reply, len);
    struct kw_lock_lease *lease = kw_calloc(1, sizeof(*lease));
    lease->session = lock->session;
    if (lock->user) lease->user = kw_strdup(lock->user);
    lease->id = kw_digits(reply + 1, reply + len);
    lease->ttl_ms = lock->kept->ttl_ms;
    lease->due_ms = kw_worker_now_us(lock->session->worker) / 1000 + lease->ttl_ms / RENEWALS;
    lease->next = lock->session->rare->leases;
    lock->session->rare->leases = lease;
    ask_kept(lock);
    return true;
}

static bool on_kept(void *ctx, const char *reply, size_t len) {
    struct kw_lock_call *lock = ctx;
    if (lock->again || !kw_resp_is_error(reply, len, "NOSESSION")) return on_reply(lock, reply, len);
    struct kw_lock_lease **lease = find_lease(lock->session, lock->kept->ttl_ms, lock->user);
    if (*lease) drop_lease(lease);
    lock->again = true;
    ask_kept(lock);
    return true;
}

/* NULL after an error was written. */
static struct kw_lock_words *keep_words(const struct kw_command_call *call, size_t keep) {
    size_t px = find_option(call->argv, call->argc, "px");
    long long ttl_ms = 0;
    if (!kw_arg_is(&call->argv[keep], "connection") || !px || !kw_arg_int(&call->argv[px], &ttl_ms) || ttl_ms <= 0 ||
        find_option(call->argv, call->argc, "session")) {
        kw_str_resp_error(call->out,
                          "ERR syntax error: KEEPALIVE CONNECTION requires PX and cannot be combined with SESSION");
        return NULL;
    }
    struct kw_lock_words *words = kw_calloc(1, sizeof(*words) + (call->argc + 2) * sizeof(words->argv[0]));
    words->ttl_ms = (unsigned long long)ttl_ms;
    for (size_t i = 0; i < call->argc; i++) kw_str_append(&words->bytes, call->argv[i].data, call->argv[i].len);
    const char *at = words->bytes.data;
    for (size_t i = 0; i < call->argc; at += call->argv[i++].len) {
        bool gone = i == keep || i + 1 == keep || i == px || i + 1 == px;
        if (!gone) words->argv[words->argc++] = (struct kw_arg){at, call->argv[i].len};
    }
    return words;
}

/* ---- commands ---- */

void kw_lock_leave(struct kw_session *session) {
    if (!session->rare) return;
    struct kw_lock_call *lock = session->rare->lock;
    while (session->rare->leases) drop_lease(&session->rare->leases);
    if (!lock) return;
    session->rare->lock = NULL;
    kw_request_end_async(session->worker, lock->req);
    kw_request_free(session->worker, lock->req);
    kw_leader_leave(session->worker->leader, lock->call);
    lock_free(lock);
}

/* False after an error was written. */
static bool has_service(struct kw_command_call *call) {
    if (kw_worker_leader(call->session->worker)) return true;
    kw_str_resp_error(call->out, "ERR No metadata service is configured, and locks require one. Set 'meta-nodes'.");
    return false;
}

static struct kw_lock_call *begin(struct kw_command_call *call, bool grants) {
    struct kw_session *session = call->session;
    struct kw_lock_call *lock = kw_calloc(1, sizeof(*lock));
    lock->session = session;
    lock->grants = grants;
    lock->req = kw_request_new_async(&session->pipeline, call->cmd);
    /* The client is read from meanwhile, so that its end is noticed. */
    lock->req->flags &= ~(uint32_t)KW_REQF_LOCAL;
    lock->req->flags |= KW_REQF_EXCLUSIVE;
    session->pipeline.hold = true;
    kw_session_rare(session)->lock = lock;
    return lock;
}

/* Returns true if the command may name a session. A false positive only adds a check. */
static bool may_use_session(const struct kw_command_call *call) {
    for (size_t i = 0; i < call->argc; i++) {
        if (kw_arg_is(&call->argv[i], "session")) return true;
    }
    return false;
}

void kw_cmd_lock(struct kw_command_call *call) {
    bool grants = kw_arg_is(&call->argv[0], "lock") && kw_arg_is(&call->argv[1], "acquire");
    size_t keep = grants ? find_option(call->argv, call->argc, "keepalive") : 0;
    struct kw_lock_words *kept = NULL;
    /* After a stall, this could take over the wait of the retry that the client has since sent elsewhere. */
    if (grants && kw_session_has_left(call->session)) {
        kw_str_resp_error(call->out, "ERR the client closed its side of the connection, so the lock was not requested. "
                                     "Keep the connection open until the reply arrives");
        return;
    }
    if (!has_service(call) || (keep && !(kept = keep_words(call, keep)))) return;
    struct kw_lock_call *lock = begin(call, grants);
    const struct kw_user *user = call->session->user;
    if ((kept || may_use_session(call)) && !kw_user_administers_locks(user)) lock->user = kw_strdup(user->name);
    lock->kept = kept;
    if (kept)
        ask_kept(lock);
    else
        ask(lock, call->argv, call->argc, on_reply);
}

void kw_lock_ask(struct kw_command_call *call, const struct kw_arg *argv, size_t argc, bool grants) {
    if (!has_service(call)) return;
    struct kw_lock_call *lock = begin(call, grants);
    lock->library = true;
    ask(lock, argv, argc, on_reply);
}
