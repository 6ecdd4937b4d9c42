/*
 * The default user's passwords, where they are stored for all proxies instead of coming from each one's `requirepass`.
 * The last one stands for `requirepass`. During a rotation, the one before it stands for `requirepass-also`.
 *
 * `also` is "" if there is no second password. The user must not be published yet. No I/O.
 */
#pragma once

#include "cluster/acl/user.h"

bool kw_shared_password_exists(const struct kw_user *user);

/* Replaces all passwords. `password` must not be empty. */
void kw_shared_password_set(struct kw_user *user, const char *password, const char *also);

/* Replaces all passwords but the last. Changes nothing unless the user has stored ones. */
void kw_shared_password_set_also(struct kw_user *user, const char *also);

/* Takes the stored passwords of `previous`, unless the user has its own. */
void kw_shared_password_inherit(struct kw_user *user, const struct kw_user *previous);

/*
 * Returns true if a starting proxy's settings are the next step of a rotation of the stored password, and must replace
 * it. Any other settings may predate the stored password, and would bring back one that has been revoked.
 */
bool kw_shared_password_is_rotated_by(const struct kw_user *user, const char *password, const char *also);
