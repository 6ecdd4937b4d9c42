/*
 * All users, of whom `default` is always one. A set is built by one thread, and from then on it is immutable and
 * counted by references, like a topology. As text it is an aclfile: a line `user NAME RULE ...` for each. Pure.
 */
#ifndef KW_CLUSTER_ACL_USERS_H
#define KW_CLUSTER_ACL_USERS_H

#include <stdbool.h>
#include <stddef.h>

#include "cluster/acl/describe.h"
#include "cluster/acl/user.h"

/* Until the metadata service has answered, a set with the default user alone stands in for its own. */
enum kw_users_state {
    KW_USERS_FINAL,
    KW_USERS_PROVISIONAL, /* the shards have said whether that user may be served */
    KW_USERS_UNCONFIRMED, /* not even they have: its clients must not do anything that lasts */
};

struct kw_users {
    _Atomic unsigned refs;
    struct kw_user **list; /* own, sorted by name */
    size_t count;
    struct kw_user *default_user; /* one of the list */
    enum kw_users_state state;
};

/*
 * Reads the text of an aclfile. Without a line for it, the default user may do everything, and its password is
 * requirepass. Own reference; NULL: `errors` has Redis's words for them, which name the text `source`, and no password.
 */
struct kw_users *kw_users_parse(const struct kw_arg *text, const char *source, const struct kw_acl_context *context,
                                struct kw_str *errors);
/* A set that may be changed, with the requirepass of `context`. Own reference. */
struct kw_users *kw_users_copy(const struct kw_users *users, const struct kw_acl_context *context);
struct kw_users *kw_users_ref(struct kw_users *users);
void kw_users_unref(struct kw_users *users); /* NULL is allowed */

/* Borrowed from the set; NULL: there is none. */
struct kw_user *kw_users_find(const struct kw_users *users, const struct kw_arg *name);
/* What has become of a user of another set; NULL: it was deleted, even if there is a new one of its name. */
struct kw_user *kw_users_find_same(const struct kw_users *users, const struct kw_user *user);

/* Appends the lines. For KW_FORM_CONFIG they lack the word `user`, and a default user that nobody has changed. */
void kw_users_describe(const struct kw_users *users, enum kw_acl_form form, struct kw_str *out);
/* Whether the default user is as it is without any rule. */
bool kw_users_default_is_plain(const struct kw_users *users);

/* ---- while nobody else sees the set */

/* The user of that name, which has no blank; a new one if there was none. */
struct kw_user *kw_users_add(struct kw_users *users, const struct kw_arg *name, const struct kw_acl_context *context);
/* Not for the default user. False: there was none. */
bool kw_users_remove(struct kw_users *users, const struct kw_arg *name);
/* Applies rules that are known to be right, with blanks between them, to the default user. */
void kw_users_change_default(struct kw_users *users, const char *rules, const struct kw_acl_context *context);
/* The users go on with the quotas that they have in the set that this one replaces. */
void kw_users_inherit(struct kw_users *users, const struct kw_users *older);

#endif
