/* AUTH, and the other ways to log in: HELLO AUTH, and as the default user. The errors match Redis. */
#include "proxy/acl/auth.h"

#include "proxy/acl/log.h"
#include "proxy/acl/permission.h"

#include "proxy/acl/rate_limit.h"
#include "proxy/core/worker.h"
#include "proxy/session/handler.h"

/* Returns true if the login cannot be decided until the users are loaded from the metadata service. */
static bool is_unknown(const struct kw_session *session, const struct kw_user *user) {
    return session->worker->users->state != KW_USERS_FINAL && (!user || !user->enabled);
}

static void deny(struct kw_session *session, struct kw_str *error) {
    if (session->worker->users->state == KW_USERS_UNCONFIRMED) {
        kw_str_resp_error(error, "LOADING" KW_USERS_UNKNOWN);
    } else {
        kw_session_user_deny(session, error);
    }
}

bool kw_auth_login_default(struct kw_session *session, struct kw_str *error) {
    enum kw_login_result result = kw_session_user_login_default(session);
    if (result == KW_LOGIN_FULL) {
        const struct kw_user *certified = kw_session_user_from_certificate(session);
        kw_rate_limit_reject_login(session, certified ? certified : session->user, error);
    } else if (result == KW_LOGIN_PROTECTED) {
        deny(session, error);
    } else if (result == KW_LOGIN_WRONG) {
        kw_str_resp_error(error, is_unknown(session, session->user) ? "LOADING" KW_USERS_UNKNOWN
                                                                    : "NOAUTH Authentication required.");
    }
    return result == KW_LOGIN_DONE;
}

bool kw_auth_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name,
                   const struct kw_arg *password, struct kw_str *error) {
    const struct kw_user *user = kw_users_find(session->worker->users, name);
    enum kw_login_result result = kw_session_user_login(session, name, password);
    if (result == KW_LOGIN_DONE) return true;
    if (result == KW_LOGIN_FULL) {
        kw_rate_limit_reject_login(session, user, error);
    } else if (result == KW_LOGIN_PROTECTED) {
        deny(session, error);
    } else if (is_unknown(session, user)) {
        kw_str_resp_error(error, "LOADING" KW_USERS_UNKNOWN);
    } else {
        kw_acl_log_failed_login(session, command, name);
        kw_str_resp_error(error, "WRONGPASS invalid username-password pair or user is disabled.");
    }
    return false;
}

void kw_auth_cmd(struct kw_command_call *call) {
    struct kw_arg name = call->argc == 3 ? call->argv[1] : kw_arg_of(KW_DEFAULT_USER);
    const struct kw_users *users = call->session->worker->users;
    const struct kw_user *default_user = users->default_user;
    if (call->argc > 3) {
        kw_str_resp_error(call->out, "ERR syntax error");
    } else if (call->argc == 2 && default_user->nopass && (default_user->enabled || users->state == KW_USERS_FINAL)) {
        kw_str_resp_error(call->out, "ERR AUTH <password> called without any password configured for the default user. "
                                     "Are you sure your configuration is correct?");
    } else if (kw_auth_login(call->session, call->argv, &name, &call->argv[call->argc - 1], call->out)) {
        kw_str_resp_simple(call->out, "OK");
    }
}
