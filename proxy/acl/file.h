/*
 * Users in files: `user` lines of the configuration, or an aclfile. Unlike in Redis, `nopass` for the default user does
 * not undo requirepass there: ACL SAVE may have written it long before anybody set a password. Main thread; blocks on
 * the disk.
 */
#ifndef KW_PROXY_ACL_FILE_H
#define KW_PROXY_ACL_FILE_H

#include "cluster/acl/users.h"

struct kw_settings;

/* Both return an own reference; NULL: `errors` says why, without any password. */
struct kw_users *kw_users_load(const char *aclfile, const struct kw_acl_context *context, struct kw_str *errors);
struct kw_users *kw_users_configured(const struct kw_settings *settings, const struct kw_acl_context *context,
                                     struct kw_str *errors);

/* Replaces the file in one step. False: the log says why not. */
bool kw_users_save(const char *aclfile, const struct kw_users *users);

#endif
