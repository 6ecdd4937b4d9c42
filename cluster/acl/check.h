/*
 * Whether a user may run a command. One selector must allow all of it: the command, each key and each channel. Names
 * are those that the client has sent. Pure; any thread.
 */
#ifndef KW_CLUSTER_ACL_CHECK_H
#define KW_CLUSTER_ACL_CHECK_H

#include <stdbool.h>
#include <stddef.h>

#include "cluster/acl/user.h"

/* Where several selectors refuse a command, the reason that stands last here is told. */
enum kw_denial {
    KW_DENIED_NOTHING,
    KW_DENIED_DATABASE,
    KW_DENIED_COMMAND,
    KW_DENIED_KEY,
    KW_DENIED_CHANNEL,
    KW_DENIED_AUTH, /* a wrong password; no verdict has it */
    /* SORT has a pattern, and not all keys may be read. To Redis that is an error of SORT, and none of the ACL. */
    KW_DENIED_PATTERN,
};

/* As in ACL LOG: "command", "key" ... */
extern const char *const kw_denial_names[];

struct kw_verdict {
    enum kw_denial denial;
    struct kw_arg object; /* the command, key, channel or database, or BY or GET; static, or borrowed from argv */
    size_t at;            /* the place of the key or channel in argv */
};

/* `database` is the selected one. The number of arguments must be right, and each must have its data. */
struct kw_verdict kw_user_check(const struct kw_user *user, unsigned database, const struct kw_command *cmd,
                                const struct kw_arg *argv, size_t argc);

/*
 * Whether the selector's database rules allow a script that runs in `database` to call the command. A script's
 * arguments are not known in advance, so a selector with such rules allows no command that always names a database.
 */
bool kw_selector_allows_script_database(const struct kw_selector *selector, unsigned database,
                                        const struct kw_command *cmd);

/*
 * Whether a command in `database` may use key names that cannot be checked, as SORT patterns do. In database 0, such a
 * name can be the stored name of a key in any other database.
 */
bool kw_selector_allows_stored_names(const struct kw_selector *selector, unsigned database);

/* Whether a command of which only `have` arguments are there is allowed, whatever the others will be. */
bool kw_user_allows_early(const struct kw_user *user, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, size_t have);

/* Whether any selector has the channel, or the pattern of PSUBSCRIBE. */
bool kw_user_allows_channel(const struct kw_user *user, const struct kw_arg *name, bool is_pattern);

/* Returns true if the user may run LOCK FORCE on every lock, and may therefore use other users' lock sessions. */
bool kw_user_administers_locks(const struct kw_user *user);

/* The KW_ACCESS_ flags that a key with these KW_KEY_ flags needs. */
unsigned kw_access_of(unsigned key_flags);

#endif
