/*
 * A Redis ACL user: name, password digests, selectors and Keyway's limits. One thread builds it from rules. It is
 * immutable once published, so a change creates a new user. Sets share it by reference. No I/O.
 */
#pragma once

#include "base/digest.h"
#include "base/str.h"
#include "cluster/acl/quota.h"
#include "cluster/acl/selector.h"
#include "cluster/durability.h"

#define KW_DEFAULT_USER "default"

/* Proxy settings that affect how rules are interpreted. */
struct kw_acl_context {
    const char *requirepass; /* "" if unset */
    bool all_channels;       /* acl-pubsub-default */
    bool any_name;           /* accept unknown commands and categories */
    bool no_database_rules;  /* db=, alldbs and resetdbs are syntax errors, as on servers that lack them */
    bool shared;             /* the rules come from the metadata service and include the user ID */
};

/* What a client gets when its command fails because of an outage. The default is the proxy's setting. */
enum kw_on_outage { KW_ON_OUTAGE_DEFAULT, KW_ON_OUTAGE_REPLY, KW_ON_OUTAGE_CLOSE };

/* See proxy/core/consistency.h. The names end with NULL. */
enum kw_consistency { KW_CONSISTENCY_DEFAULT, KW_CONSISTENCY_STRICT, KW_CONSISTENCY_PER_SLOT };
extern const char *const kw_user_consistency_names[];

/* The settings that a rule of the form name=value chooses for a user. Each comment names the type of the value. */
enum kw_user_option {
    KW_USER_ON_OUTAGE,   /* enum kw_on_outage */
    KW_USER_DURABLE,     /* for kw_durability_of_index() */
    KW_USER_CONSISTENCY, /* enum kw_consistency */
    KW_USER_OPTIONS,
};

struct kw_user_option_syntax {
    const char *name;
    const char *const *values; /* NULL-terminated; the first one is the default, which ACL LIST omits */
};
extern const struct kw_user_option_syntax kw_user_options[KW_USER_OPTIONS];

struct kw_user {
    _Atomic unsigned refs;
    char *name;  /* owned */
    uint64_t id; /* distinguishes it from a deleted user of the same name; 0 for the default user */
    bool enabled, nopass;
    bool by_requirepass;              /* the password is each proxy's requirepass setting */
    const char *payload;              /* static RESTORE flag, for display only; may be NULL */
    struct kw_acl_list passwords;     /* SHA-256 digests in hex */
    struct kw_selector *selectors;    /* owned; the first holds the rules outside parentheses */
    size_t selector_count;            /* at least 1 */
    uint64_t limits[KW_QUOTA_KINDS];  /* 0 means unlimited */
    uint8_t options[KW_USER_OPTIONS]; /* indexes into the values in kw_user_options */
    struct kw_quota *quota;           /* owned reference */
    /* Derived from the rules. */
    bool restricted;                        /* at least one operation is denied */
    bool restricts_scripts;                 /* a script could perform a denied operation */
    bool limits_databases;                  /* a selector has db= or resetdbs */
    bool matches_braces;                    /* a pattern may allow a name with a hash tag but not without the braces */
    char permissions_sha1[KW_SHA1_HEX + 1]; /* digest of the selectors */
};

/* Creates a disabled user with no permissions. Call kw_user_apply() before using it, even with no rules. */
struct kw_user *kw_user_new(const struct kw_arg *name, const struct kw_acl_context *context);
struct kw_user *kw_user_ref(struct kw_user *user);
void kw_user_unref(struct kw_user *user);

/* Describes a rejected rule. */
struct kw_acl_error {
    const char *message; /* static; NULL for an unmatched parenthesis */
    struct kw_str rule;  /* owned; may contain a password */
};

/* Applies ACL SETUSER rules. On failure, some rules may have been applied and the user must be discarded. */
bool kw_user_apply(struct kw_user *user, const struct kw_arg *rules, size_t count, const struct kw_acl_context *context,
                   struct kw_acl_error *error);

/*
 * Returns true if the user can log in with this password. `alternate` is a second password for the default user, or "".
 * The comparison runs in constant time. `user` may be NULL.
 */
bool kw_user_check_password(const struct kw_user *user, const struct kw_arg *password, const char *alternate);

/* Returns the durability that the user's writes need, whatever the proxy and the key families require. */
static inline struct kw_durability kw_user_durability(const struct kw_user *user) {
    return kw_durability_of_index(user->options[KW_USER_DURABLE]);
}

static inline bool kw_user_is_default(const struct kw_user *user) {
    return user->id == 0;
}

/* Splits text at each space, keeping empty fields. The caller frees the array, whose entries point into `text`. */
struct kw_arg *kw_user_split_rules(const char *text, size_t len, size_t *count);
