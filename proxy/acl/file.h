/*
 * Loads and saves users in the configuration's `user` lines or an aclfile. Unlike in Redis, `nopass` on the default
 * user does not override requirepass, because ACL SAVE may have written it before a password was set. Call on the main
 * thread. These functions block on disk I/O.
 */
#ifndef KW_PROXY_ACL_FILE_H
#define KW_PROXY_ACL_FILE_H

#include "cluster/acl/users.h"

struct kw_settings;

/* Both return a new reference, or NULL with the reason in `errors`, which never contains a password. */
struct kw_users *kw_users_load(const char *aclfile, const struct kw_acl_context *context, struct kw_str *errors);
struct kw_users *kw_users_configured(const struct kw_settings *settings, const struct kw_acl_context *context,
                                     struct kw_str *errors);

/* Replaces the file atomically. Returns false and logs the reason on failure. */
bool kw_users_save(const char *aclfile, const struct kw_users *users);

#endif
