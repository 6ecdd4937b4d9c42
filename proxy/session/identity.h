/*
 * Which user a session is. It always has one, borrowed from its worker's set: the default user until it logs in. While
 * it is authenticated it counts among that user's connections. Worker's thread.
 */
#ifndef KW_PROXY_SESSION_IDENTITY_H
#define KW_PROXY_SESSION_IDENTITY_H

#include <stddef.h>

#include "base/arg.h"
#include "cluster/acl/users.h"

struct kw_session;

enum kw_login_result {
    KW_LOGIN_DONE,
    KW_LOGIN_WRONG, /* no such user, it is off, or the password is wrong */
    KW_LOGIN_FULL,  /* it has as many connections as it may */
};

/* Logs the session in. After a failure the session is what it was; nothing is sent or logged. */
enum kw_login_result kw_session_login(struct kw_session *session, const struct kw_arg *name,
                                      const struct kw_arg *password);

/* With tls-auth-clients-user, the user that its certificate names, if there is one and it is on. Otherwise NULL. */
const struct kw_user *kw_session_certified_user(const struct kw_session *session);

/* Makes it what a new connection is: that user, or else the default user, logged in if that needs no password. */
enum kw_login_result kw_session_login_default(struct kw_session *session);

/* It is the default user again, and not authenticated. */
void kw_session_logout(struct kw_session *session);

/* Its user has other rules now. */
void kw_session_set_user(struct kw_session *session, const struct kw_user *user);

/* Counts requests or bytes against the limits of its user. */
void kw_session_spend(struct kw_session *session, enum kw_quota_kind kind, size_t amount);

/* The same for bytes sent to the client. Refusals are free, or a client that keeps asking would never be served again.
 */
void kw_session_spend_output(struct kw_session *session, size_t bytes);

#endif
