/*
 * A session's ACL user, borrowed from its worker's user set. It is the default user until the client logs in. An
 * authenticated session counts toward the user's connection limit. Worker thread only.
 */
#ifndef KW_PROXY_SESSION_IDENTITY_H
#define KW_PROXY_SESSION_IDENTITY_H

#include <stddef.h>

#include "base/arg.h"
#include "cluster/acl/users.h"

struct kw_session;

enum kw_login_result {
    KW_LOGIN_DONE,
    KW_LOGIN_WRONG, /* unknown or disabled user, or wrong password */
    KW_LOGIN_FULL,  /* the user's connection limit is reached */
};

/* Logs the session in. On failure the session is unchanged, and nothing is sent or logged. */
enum kw_login_result kw_session_login(struct kw_session *session, const struct kw_arg *name,
                                      const struct kw_arg *password);

/* Returns the enabled user that the client's certificate names (tls-auth-clients-user), or NULL. */
const struct kw_user *kw_session_certified_user(const struct kw_session *session);

/* Logs in as a new connection would: as the certificate's user, or as the default user if it has no password. */
enum kw_login_result kw_session_login_default(struct kw_session *session);

/* Logs in a session that another process has authenticated. Returns false if the user does not exist. */
bool kw_session_restore_user(struct kw_session *session, const struct kw_arg *name);

/* Reverts to the default user, unauthenticated. */
void kw_session_logout(struct kw_session *session);

/* Points the session at a new version of its user. */
void kw_session_set_user(struct kw_session *session, const struct kw_user *user);

/* Charges requests or bytes to the user's quota. */
void kw_session_charge(struct kw_session *session, enum kw_quota_kind kind, size_t amount);

/* Charges output bytes. Rejections are free, or a client that keeps retrying would never recover. */
void kw_session_charge_output(struct kw_session *session, size_t bytes);

#endif
