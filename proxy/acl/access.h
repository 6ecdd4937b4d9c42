/*
 * Enforces a user's ACL permissions and quotas, and handles logins. Only sessions marked `checked` need these checks.
 * They see the arguments as the client sent them, before key mapping and planning. Call on the worker's thread.
 */
#pragma once

#include "cluster/acl/check.h"

struct kw_session;

/* Error text, without its code, for clients that are rejected while the users are not final. */
#define KW_USERS_UNKNOWN                                                                                               \
    " Keyway has not loaded the users from the metadata service yet. The command did not run. Try again."

/* ---- permissions.c */

/* Returns true if the command may run now. Otherwise, writes `error` and records any denial in ACL LOG. */
bool kw_access_allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                      struct kw_str *error);

/* Returns true if a partly received command may be streamed to its node. Otherwise, it is checked once complete. */
bool kw_access_allows_stream(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc, size_t received);

/*
 * Rechecks a queued command after the user's permissions changed. `argv` has stored key names and is overwritten.
 * Returns false and writes `error` if the command is now denied.
 */
bool kw_access_allows_queued(struct kw_session *session, struct kw_arg *argv, size_t argc, struct kw_str *error);

/* ---- rate_limits.c */

/* These are the parts of kw_access_allows() and kw_access_allows_stream() that check the rate limits. */
bool kw_rate_limit_allows(struct kw_session *session, const struct kw_command *cmd, struct kw_str *error);
bool kw_rate_limit_allows_stream(struct kw_session *session);
/* Counts a login that max-connections has denied, and writes `error`. */
void kw_connection_limit_reject(struct kw_session *session, const struct kw_user *user, struct kw_str *error);

/* ---- auth_command.c */

/*
 * Logs in an unauthenticated client if the default user needs no password. Otherwise, returns false and writes `error`.
 */
bool kw_access_login_default(struct kw_session *session, struct kw_str *error);

/* Implements AUTH and HELLO AUTH. `command` is the command name. Returns false and writes `error` on failure. */
bool kw_access_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name,
                     const struct kw_arg *password, struct kw_str *error);

/* ---- log.c */

/* Counts a denial and records it in ACL LOG. */
void kw_acl_log(struct kw_session *session, const struct kw_verdict *verdict, bool in_script);
/* Records a failed login and delays the client's next command. */
void kw_acl_log_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name);
