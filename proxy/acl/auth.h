/* Logs clients in, and builds the errors for failed logins. Worker thread only. */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_session;

/*
 * Logs in an unauthenticated client if the default user needs no password. Otherwise, returns false and writes `error`.
 */
bool kw_auth_login_default(struct kw_session *session, struct kw_str *error);

/* Implements AUTH and HELLO AUTH. `command` is the command name. Returns false and writes `error` on failure. */
bool kw_auth_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name,
                   const struct kw_arg *password, struct kw_str *error);
