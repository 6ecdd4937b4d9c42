/*
 * The latest changes of the ACL users, so that a proxy reads only what it lacks. Each node keeps its own as it applies
 * the log. No snapshot has them: a proxy that is too far behind reads all users instead. Not thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

enum { KW_USER_LOG_BYTES_MAX = 256 * 1024 }; /* beyond this, the older changes are dropped */

/* Zero-initialize it. */
struct kw_user_log {
    struct kw_str changes; /* owned; for each: u64 version before it, u32 length, the change */
    uint64_t version;      /* after the last one */
};

void kw_user_log_deinit(struct kw_user_log *log);

/* Adds the change (cluster/acl/user_change.h) that has turned version `from` of the users into version `to`. */
void kw_user_log_add(struct kw_user_log *log, uint64_t from, uint64_t to, struct kw_arg change);

/* Appends the changes that turn version `from` into version `to`. Returns false, and appends nothing, if any is
 * missing. */
bool kw_user_log_read(const struct kw_user_log *log, uint64_t from, uint64_t to, struct kw_str *out);
