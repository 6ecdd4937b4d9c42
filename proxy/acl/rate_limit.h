/* Enforces a user's rate limits and connection limit. Worker thread only. */
#pragma once

#include "cluster/acl/check.h"

struct kw_session;

/* These are the parts of kw_permission_allows() and kw_permission_allows_stream() that check the rate limits. */
bool kw_rate_limit_allows(struct kw_session *session, const struct kw_command *cmd, struct kw_str *error);
bool kw_rate_limit_allows_stream(struct kw_session *session);
/* Counts a login that max-connections has denied, and writes `error`. */
void kw_rate_limit_reject_login(struct kw_session *session, const struct kw_user *user, struct kw_str *error);
