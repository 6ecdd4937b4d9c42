/* Records denied commands and failed logins for ACL LOG. Worker thread only. */
#pragma once

#include "cluster/acl/check.h"

struct kw_session;

/* Counts a denial and records it in ACL LOG. */
void kw_acl_log_denial(struct kw_session *session, const struct kw_acl_verdict *verdict, bool in_script);
/* Records a failed login and delays the client's next command. */
void kw_acl_log_failed_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name);
