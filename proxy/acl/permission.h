/*
 * Enforces a user's ACL permissions and quotas. Only sessions marked `checked` need these checks.
 * They see the arguments as the client sent them, before key mapping and planning. Call on the worker's thread.
 */
#pragma once

#include "cluster/acl/check.h"

struct kw_session;

/* Error text, without its code, for clients that are rejected while the users are not final. */
#define KW_USERS_UNKNOWN                                                                                               \
    " Keyway has not loaded the users from the metadata service yet. The command did not run. Try again."

/* Returns true if the command may run now. Otherwise, writes `error` and records any denial in ACL LOG. */
bool kw_permission_allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, struct kw_str *error);

/* Returns true if a partly received command may be streamed to its node. Otherwise, it is checked once complete. */
bool kw_permission_allows_stream(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                                 size_t argc, size_t received);

/*
 * Rechecks a queued command after the user's permissions changed. `argv` has stored key names and is overwritten.
 * Returns false and writes `error` if the command is now denied.
 */
bool kw_permission_allows_queued(struct kw_session *session, struct kw_arg *argv, size_t argc, struct kw_str *error);
