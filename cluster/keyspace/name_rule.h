/*
 * Locates the key names in a command's request and reply. Numbered databases and key families use this to map names.
 * They reject a command without a rule, because it would access keys by their unmapped names.
 */
#pragma once

#include "cluster/catalog/command.h"

enum kw_name_rule {
    KW_NAMES_UNKNOWN, /* the command is rejected */
    KW_NAMES_NONE,    /* no key names */
    KW_NAMES_KEYS,    /* the keys from kw_command_keys(); none in the reply */
    KW_NAMES_FIRST,   /* keys, and the first element of the reply */
    KW_NAMES_STREAMS, /* keys, and the name before each stream's entries in the reply */
    KW_NAMES_TRANSACTION /* each reply element follows its command's rule */,
    KW_NAMES_SCRIPT,   /* keys, and names that the script derives from them */
    KW_NAMES_FUNCTION, /* declared keys only; others only if it is known to access none */
    KW_NAMES_PREFIXES, /* CLIENT TRACKING */
    KW_NAMES_SORT,     /* keys, and BY and GET patterns */
    KW_NAMES_COPY,     /* keys, and a database number */
    KW_NAMES_FENCED,   /* those of the wrapped command */
    KW_NAMES_SELECT,   /* a database number */
    KW_NAMES_DATABASE, /* none in the request, but it scans the database */
};

enum { KW_FENCED_PREFIX_ARGC = 3 }; /* "FENCED name token" precedes the wrapped command */

/*
 * If `*cmd` is FENCED, replaces it with the innermost known command that it wraps. Returns the index of that command's
 * name in `argv`, which is 0 if nothing is wrapped. The request need not be valid.
 */
size_t kw_name_rule_skip_fenced(const struct kw_command **cmd, const struct kw_arg *argv, size_t argc);

/*
 * Restores the client's key names in `argv`. A transaction can span databases, so each stored name determines its own
 * namespace. Returns the buffer that holds the names, which the caller frees.
 */
char *kw_name_rule_restore_keys(const struct kw_command *cmd, struct kw_arg *argv, size_t argc);

/* Returns the rule of any command in the catalog, including learned ones. Thread-safe. */
enum kw_name_rule kw_name_rule(const struct kw_command *cmd);

/* Returns true if the reply can contain key names. */
static inline bool kw_name_rule_maps_reply(enum kw_name_rule rule) {
    return rule == KW_NAMES_FIRST || rule == KW_NAMES_STREAMS || rule == KW_NAMES_TRANSACTION;
}

/* Returns true for EVAL, EVALSHA, FCALL and their _RO forms. `cmd` may be NULL. */
static inline bool kw_command_runs_script(const struct kw_command *cmd) {
    enum kw_name_rule rule = cmd ? kw_name_rule(cmd) : KW_NAMES_NONE;
    return rule == KW_NAMES_SCRIPT || rule == KW_NAMES_FUNCTION;
}
