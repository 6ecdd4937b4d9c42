/*
 * A user of Redis's ACL: a name, digests of passwords, selectors, and Keyway's limits. It is made from rules by one
 * thread. Once others can see it, it is never changed: a change makes a new one. Pure.
 */
#ifndef KW_CLUSTER_ACL_USER_H
#define KW_CLUSTER_ACL_USER_H

#include <stdbool.h>
#include <stdint.h>

#include "base/digest.h"
#include "base/str.h"
#include "cluster/acl/quota.h"
#include "cluster/acl/selector.h"

#define KW_DEFAULT_USER "default"

/* What rules mean at this proxy. */
struct kw_acl_context {
    const char *requirepass; /* "": none */
    bool all_channels;       /* acl-pubsub-default */
    bool any_name;           /* rules may name unknown commands and categories */
    bool no_database_rules;  /* db=, alldbs and resetdbs are syntax errors, as on servers that lack them */
    bool shared;             /* the rules come from the metadata service, and have the user's id */
};

struct kw_user {
    char *name;  /* own */
    uint64_t id; /* tells it from a user of this name that was deleted; 0 for the default user */
    bool enabled, nopass;
    bool by_requirepass;             /* its password is that setting, at each proxy its own */
    const char *payload;             /* static; the flag for RESTORE, which is only shown; NULL: none */
    struct kw_acl_list passwords;    /* SHA-256, in hexadecimal digits */
    struct kw_selector *selectors;   /* own; the first has the rules outside of parentheses */
    size_t selector_count;           /* at least 1 */
    uint64_t limits[KW_QUOTA_KINDS]; /* 0: none */
    struct kw_quota *quota;          /* own reference */
    /* These follow from the rules. */
    bool restricted;              /* there is something that it may not do */
    bool restricts_scripts;       /* and a script could do it */
    bool limits_databases;        /* a selector has db= or resetdbs */
    bool matches_braces;          /* a pattern may allow a name with a hash tag, and not the same without braces */
    char rights[KW_SHA1_HEX + 1]; /* equal for equal selectors */
};

/* A user that is off and may do nothing. Own. Call kw_user_apply before it is used, if only without rules. */
struct kw_user *kw_user_new(const struct kw_arg *name, const struct kw_acl_context *context);
void kw_user_free(struct kw_user *user);

/* Why rules were refused. */
struct kw_acl_fault {
    const char *why;    /* static; NULL: a parenthesis is not closed */
    struct kw_str rule; /* own; it may have a password */
};

/* Applies the rules of ACL SETUSER. False: some may have been applied, and the user is of no use. */
bool kw_user_apply(struct kw_user *user, const struct kw_arg *rules, size_t count, const struct kw_acl_context *context,
                   struct kw_acl_fault *fault);

/*
 * Whether the user may log in with this password. `also` is one more that the default user may give; "": none. The time
 * does not depend on where passwords differ. `user` may be NULL.
 */
bool kw_user_accepts(const struct kw_user *user, const struct kw_arg *password, const char *also);

static inline bool kw_user_is_default(const struct kw_user *user) {
    return user->id == 0;
}

/* The words between single blanks, empty ones too. The array is own; its words are borrowed from the text. */
struct kw_arg *kw_acl_split(const char *text, size_t len, size_t *count);

#endif
