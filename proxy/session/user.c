/* Authenticates sessions by password or certificate, and accounts for their connections and traffic. */
#include "proxy/session/session.h"

#include <stdio.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/net/address.h"
#include "cluster/acl/check.h"
#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/durable/level.h"
#include "proxy/session/handler.h"

void kw_session_user_set(struct kw_session *session, const struct kw_user *user) {
    session->user = user;
    kw_durable_set_user(&session->pipeline, kw_user_durability(user));
    session->pipeline.consistency = user->options[KW_USER_CONSISTENCY];
    session->checked = user->restricted || user->limits[KW_QUOTA_REQUESTS] || user->limits[KW_QUOTA_BYTES] ||
                       session->worker->users->state == KW_USERS_UNCONFIRMED || session->worker->server->is_restoring;
}

void kw_session_user_logout(struct kw_session *session) {
    if (session->authenticated) kw_quota_remove_connection(session->user->quota);
    session->authenticated = false;
    session->moving_endpoint = KW_MOVING_OFF; /* after MOVING, the client would be its configured user again */
    kw_session_user_set(session, session->worker->users->default_user);
}

static bool may_select(const struct kw_user *user, unsigned database) {
    char number[sizeof("255")];
    const struct kw_arg argv[] = {kw_arg_of("select"),
                                  {number, (size_t)snprintf(number, sizeof(number), "%u", database)}};
    return !kw_acl_check_command(user, 0, kw_command_resolve(argv, KW_ARRAY_LEN(argv)), argv, KW_ARRAY_LEN(argv))
                .denial;
}

/* A client of a load balancer on another host is not local, even if it has connected to that over loopback. */
static bool is_local(const struct kw_session *session) {
    const struct kw_origin *origin = session->cold ? session->cold->origin : NULL;
    if (origin && !kw_address_is_loopback(&origin->peer.any)) return false;
    if (session->by_unix_socket) return true;
    struct sockaddr_storage peer = kw_stream_peer(&session->stream);
    return kw_address_is_loopback((const struct sockaddr *)&peer);
}

/*
 * Every login is checked, not only the first. Otherwise, a stranger could connect while the proxy has a password, wait
 * until that is removed, and then become the default user.
 */
static bool is_protected_from(const struct kw_session *session, const struct kw_user *user) {
    if (!kw_user_is_default(user) || !user->nopass) return false;
    if (!kw_server_limits(session->worker->server)->protected_mode) return false;
    return !kw_stream_tls_is_verified(&session->stream) && !is_local(session);
}

static enum kw_login_result switch_user(struct kw_session *session, const struct kw_user *user) {
    if (!user || !user->enabled || session->pipeline.closing) return KW_LOGIN_WRONG;
    if (session->authenticated && session->user == user) return KW_LOGIN_DONE;
    if (is_protected_from(session, user)) return KW_LOGIN_PROTECTED;
    /* A SELECT that ran before the login has not been checked, and the client believes that it has succeeded. */
    if (!session->authenticated && session->pipeline.database != 0 && !may_select(user, session->pipeline.database)) {
        kw_session_close_after_reply(session);
        return KW_LOGIN_WRONG;
    }
    if (!kw_quota_add_connection(user->quota, user->limits[KW_QUOTA_CONNECTIONS])) return KW_LOGIN_FULL;
    kw_session_user_logout(session);
    session->authenticated = session->ever_authenticated = true;
    kw_session_user_set(session, user);
    return KW_LOGIN_DONE;
}

/* Checks the newest user set, because a reload changes the settings before the workers have received it. */
enum kw_login_result kw_session_user_login(struct kw_session *session, const struct kw_arg *name,
                                           const struct kw_arg *password) {
    struct kw_server *server = session->worker->server;
    const struct kw_user *user = kw_users_find(session->worker->users, name);
    struct kw_users *newest = kw_server_users(server);
    const struct kw_user *same = user ? kw_users_find_same(newest, user) : NULL;
    bool accepted = kw_user_check_password(same, password, kw_server_password_also(server, same));
    kw_users_unref(newest);
    return accepted ? switch_user(session, user) : KW_LOGIN_WRONG;
}

/* As in Redis, disabling a user or lowering its connection limit does not affect existing connections. */
bool kw_session_user_restore(struct kw_session *session, const struct kw_arg *name) {
    const struct kw_user *user = kw_users_find(session->worker->users, name);
    kw_session_user_logout(session);
    if (!user || !kw_quota_add_connection(user->quota, 0)) return false;
    session->authenticated = true;
    kw_session_user_set(session, user);
    return true;
}

const struct kw_user *kw_session_user_from_certificate(const struct kw_session *session) {
    struct kw_str name = {0};
    if (!kw_server_limits(session->worker->server)->certificate_names_user) return NULL;
    if (!kw_stream_tls_peer_name(&session->stream, &name)) return NULL;
    const struct kw_user *user = kw_users_find(session->worker->users, &(struct kw_arg){name.data, name.len});
    kw_str_deinit(&name);
    return user && user->enabled ? user : NULL;
}

enum kw_login_result kw_session_user_login_default(struct kw_session *session) {
    const struct kw_user *certified = kw_session_user_from_certificate(session);
    kw_session_user_logout(session);
    if (certified) return switch_user(session, certified);
    return session->user->nopass ? switch_user(session, session->user) : KW_LOGIN_WRONG;
}

void kw_session_user_deny(struct kw_session *session, struct kw_str *error) {
    static struct kw_log_limit lines;
    kw_log_limited(
        &lines, KW_LOG_WARNING,
        "Closed %s: the proxy has no password, so it is in protected mode and serves only local clients. Set "
        "'requirepass'.",
        kw_session_describe(session));
    kw_str_resp_error(error, "DENIED Keyway is running in protected mode, because the default user has no password. It "
                             "serves only clients on its own host. Set 'requirepass' in the proxy's configuration, or "
                             "run CONFIG SET requirepass on its host. If only trusted clients can reach the proxy, you "
                             "can set 'protected-mode no' instead.");
    kw_session_close_after_reply(session);
}

/* The loop's cached time may predate a stall, although the input does not. */
KW_INLINE void kw_session_user_renew_all(struct kw_worker *worker) {
    if (worker->users_deadline_us && KW_UNLIKELY(kw_clock_us() >= worker->users_deadline_us))
        kw_features.renew_users(worker);
}

void kw_session_user_admit(struct kw_session *session) {
    kw_session_user_renew_all(session->worker);
    bool is_denied = kw_session_user_login_default(session) == KW_LOGIN_PROTECTED;
    /* Until the users are loaded, the default user may yet turn out to have a password. */
    if (!is_denied || session->worker->users->state == KW_USERS_UNCONFIRMED) return;
    struct kw_str error = {0};
    kw_session_user_deny(session, &error);
    kw_handler_send_reply(session, &error);
    kw_str_deinit(&error);
}

void kw_session_user_charge(struct kw_session *session, enum kw_quota_kind kind, size_t amount) {
    const struct kw_user *user = session->user;
    if (!session->authenticated) return; /* anonymous clients must not drain the default user's quota */
    kw_quota_spend(user->quota, kind, user->limits[kind], amount, kw_worker_now_us(session->worker));
}

void kw_session_user_charge_output(struct kw_session *session, size_t bytes) {
    if (session->cold) {
        size_t free_bytes = session->cold->free_bytes < bytes ? session->cold->free_bytes : bytes;
        session->cold->free_bytes -= free_bytes;
        bytes -= free_bytes;
    }
    kw_session_user_charge(session, KW_QUOTA_BYTES, bytes);
}
