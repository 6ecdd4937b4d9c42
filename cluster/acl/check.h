/*
 * ACL permission checks. A single selector must allow the command and all of its keys and channels. Names are checked
 * as the client sent them, before any mapping. No I/O; thread-safe.
 */
#pragma once

#include "cluster/acl/user.h"

/* If several selectors deny a command, the reason with the highest value is reported. */
enum kw_denial {
    KW_DENIED_NOTHING,
    KW_DENIED_DATABASE,
    KW_DENIED_COMMAND,
    KW_DENIED_KEY,
    KW_DENIED_CHANNEL,
    KW_DENIED_AUTH, /* wrong password; never appears in a verdict */
    /* SORT has a pattern, but the user cannot read all keys. Redis reports this as a SORT error, not an ACL error. */
    KW_DENIED_PATTERN,
};

/* Reasons as shown by ACL LOG: "command", "key" and so on. */
extern const char *const kw_denial_names[];

struct kw_acl_verdict {
    enum kw_denial denial;
    struct kw_arg object; /* command, key, channel, database, BY or GET; static or borrowed from argv */
    size_t arg_index;     /* index of the key or channel in argv */
};

/* Checks a command in the selected `database`. The arity must be valid, and every argument must have its data. */
struct kw_acl_verdict kw_acl_check_command(const struct kw_user *user, unsigned database, const struct kw_command *cmd,
                                           const struct kw_arg *argv, size_t argc);

/*
 * Returns true if the selector's database rules let a script in `database` call the command. Script arguments are not
 * known in advance, so a selector with such rules denies every command that always takes a database number.
 */
bool kw_acl_check_allows_script_database(const struct kw_selector *selector, unsigned database,
                                         const struct kw_command *cmd);

/*
 * Returns true if a command in `database` may use key names that cannot be checked, such as SORT patterns. In database
 * 0, such a name can be the stored name of a key in any other database.
 */
bool kw_acl_check_allows_stored_names(const struct kw_selector *selector, unsigned database);

/* Returns true if a partially received command (`have` of `argc` arguments) is allowed regardless of the rest. */
bool kw_acl_check_allows_early(const struct kw_user *user, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc, size_t have);

/* Returns true if any selector allows the channel or PSUBSCRIBE pattern. */
bool kw_acl_check_allows_channel(const struct kw_user *user, const struct kw_arg *name, bool is_pattern);

/* Returns true if the user may run LOCK FORCE on every lock, and may therefore use other users' lock sessions. */
bool kw_acl_check_administers_locks(const struct kw_user *user);

/* Converts KW_KEY_ flags to the KW_ACCESS_ flags that they require. */
unsigned kw_acl_check_required_access(unsigned key_flags);
