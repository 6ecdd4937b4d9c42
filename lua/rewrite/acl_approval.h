/*
 * Approves scripts that need no ACL preamble (acl_preamble.h), because their text shows every command and key. Such a
 * script can use nothing but its declared keys, so the proxy checks those and sends the script unchanged.
 *
 * This is a security boundary. The analysis accepts a small, fixed grammar, and any other script gets the preamble. See
 * docs/decisions/0025-script-shortcuts.md. Thread-safe.
 */
#ifndef KW_LUA_REWRITE_ACL_APPROVAL_H
#define KW_LUA_REWRITE_ACL_APPROVAL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "cluster/acl/user.h"

/* A zeroed approval covers no call. */
struct kw_acl_approval {
    uint32_t selectors; /* bit N is set if the user's selector N allows all of the script's commands */
    unsigned access;    /* the KW_ACCESS_ flags that the script may need for any declared key */
};

/* Analyzes a script. The result is valid as long as the inputs of kw_acl_preamble_add() are unchanged. */
struct kw_acl_approval kw_acl_approve(const struct kw_user *user, unsigned database, const struct kw_arg *script);

/* Returns true if the script can run unchanged with these declared keys, which have the client's names. */
bool kw_acl_approval_covers(struct kw_acl_approval approval, const struct kw_user *user, const struct kw_arg *keys,
                            size_t key_count);

#endif
