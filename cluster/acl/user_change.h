/*
 * A change to a few ACL users, as the metadata service logs it and passes it on to the proxies. Each line is one of
 *
 *   user NAME RULE ...    creates or replaces the user, with all of its rules (KW_FORM_SHARED)
 *   delete NAME           deletes it
 *
 * The service stores the users as an aclfile, and does not interpret their rules. The replicated state machine depends
 * on these functions, so changing them needs a new format level. No I/O; thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

#define KW_USERS_KEY       "of-all-proxies" /* the record in the table "users" */
#define KW_USERS_TOO_LARGE "ERR The ACL rules of all users would exceed the 1 MB limit. No changes were made."

enum { KW_USER_CHANGE_MAX = 64 }; /* users per change */

struct kw_user_change_line {
    struct kw_arg text; /* without surrounding whitespace */
    struct kw_arg verb, name;
};

/* Removes the first line from `rest`, which is a change or an aclfile. The result points into it. */
struct kw_user_change_line kw_user_change_next(struct kw_arg *rest);

/* Returns true if every line has one of the two forms and another user, and none deletes the default user. */
bool kw_user_change_is_valid(struct kw_arg change);

/* Appends the aclfile `users` after a valid change. The changed users come last. */
void kw_user_change_apply(struct kw_arg users, struct kw_arg change, struct kw_str *out);
