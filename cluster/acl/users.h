/*
 * A set of ACL users, which always includes `default`. One thread builds a set. After that it is immutable and
 * reference counted. A copy shares the users that it does not change. Its text form is an aclfile: one `user NAME RULE
 * ...` line per user. No I/O.
 */
#pragma once

#include "cluster/acl/format.h"
#include "cluster/acl/user.h"

/* Until the metadata service responds, the proxy uses a placeholder set that has only the default user. */
enum kw_users_state {
    KW_USERS_FINAL,
    KW_USERS_PROVISIONAL, /* the shards have reported whether that user may be served */
    KW_USERS_UNCONFIRMED, /* the shards have not responded either: no lasting changes are allowed */
};

struct kw_users {
    _Atomic unsigned refs;
    struct kw_user **list; /* owned references; sorted by name */
    size_t count;
    struct kw_user *default_user; /* points into `list`; never shared */
    enum kw_users_state state;
};

/*
 * Parses an aclfile and returns an owned reference. An undefined default user gets all permissions and the requirepass
 * password. On failure, returns NULL and fills `errors` with Redis's messages, which cite `source` and omit passwords.
 */
struct kw_users *kw_users_parse(const struct kw_arg *text, const char *source, const struct kw_acl_context *context,
                                struct kw_str *errors);
/* Returns an owned, mutable copy that uses the requirepass of `context`. */
struct kw_users *kw_users_copy(const struct kw_users *users, const struct kw_acl_context *context);
struct kw_users *kw_users_ref(struct kw_users *users);
void kw_users_unref(struct kw_users *users); /* accepts NULL */

/* Returns the user (borrowed from the set), or NULL. */
struct kw_user *kw_users_find(const struct kw_users *users, const struct kw_arg *name);
/* Returns this set's version of a user from another set, or NULL if it was deleted, even if its name was reused. */
struct kw_user *kw_users_find_same(const struct kw_users *users, const struct kw_user *user);

/* Appends one line per user. KW_FORM_CONFIG omits the `user` keyword and an unmodified default user. */
void kw_users_describe(const struct kw_users *users, enum kw_acl_form form, struct kw_str *out);
/*
 * Appends the change (user_change.h) that turns `before` into `users`. Returns false if too many users differ for one
 * change.
 */
bool kw_users_describe_change(const struct kw_users *users, const struct kw_users *before, struct kw_str *out);
/* Returns true if the default user still has its initial rules. */
bool kw_users_default_is_initial(const struct kw_users *users);

/* ---- mutators: only before the set is published */

/* Returns the user with this name for modification, creating it if needed. The name must not contain whitespace. */
struct kw_user *kw_users_add(struct kw_users *users, const struct kw_arg *name, const struct kw_acl_context *context);
/* Removes a user other than the default user. Returns false if it does not exist. */
bool kw_users_remove(struct kw_users *users, const struct kw_arg *name);
/* Applies space-separated rules to the default user. The rules must be valid. */
void kw_users_change_default(struct kw_users *users, const char *rules, const struct kw_acl_context *context);
/* Applies any number of changes (user_change.h). After a failure, fills `errors`, and the set must be discarded. */
bool kw_users_apply_changes(struct kw_users *users, struct kw_arg changes, const struct kw_acl_context *context,
                            struct kw_str *errors);
/* Carries over the quotas from the set that this one replaces. */
void kw_users_inherit_quotas(struct kw_users *users, const struct kw_users *older);
