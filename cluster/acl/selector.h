/*
 * A Redis ACL selector: a set of commands, keys, channels and databases that may be used together. A user has one or
 * more.
 *
 * Command rules are stored by name, in order, and the last matching rule wins. They therefore apply to commands that
 * are learned later, and mean the same on every proxy. No I/O; a sealed selector may be read from any thread.
 */
#pragma once

#include "base/arg.h"
#include "cluster/acl/category.h"
#include "cluster/acl/list.h"
#include "cluster/catalog/command.h"

/* Key access types. With neither flag, a command reveals only a key's existence or size. */
enum { KW_ACCESS_READ = 1, KW_ACCESS_WRITE = 2, KW_ACCESS_BOTH = 3 };

/* A zeroed selector allows no commands. */
struct kw_selector {
    bool all_commands; /* default for commands that match no rule */
    bool all_keys, all_channels;
    struct kw_acl_list rules; /* lowercase "get", "config|get", "select|0", "@read"; value: 1 if allowed */
    struct kw_acl_list keys;  /* patterns; value: KW_ACCESS_ flags */
    struct kw_acl_list channels;
    bool limits_databases; /* Valkey's db= and resetdbs rules: only `databases` are allowed */
    unsigned *databases;   /* owned; sorted, without duplicates */
    size_t database_count;
    bool *allowed; /* owned; result of the rules by command ID, built by kw_selector_seal() */
};

extern const char kw_acl_syntax_error[];

/*
 * Applies one non-empty ACL SETUSER rule. `any_name` accepts unknown commands and categories. Returns NULL on success,
 * or Redis's error message (static).
 */
const char *kw_selector_apply(struct kw_selector *selector, const struct kw_arg *rule, bool any_name);
/* Returns true for db=, alldbs and resetdbs, which Valkey 9.1 added and Redis lacks. */
bool kw_selector_is_database_rule(const struct kw_arg *rule);
/* Precomputes the allowed commands. Call this after the last rule and before the queries below. */
void kw_selector_seal(struct kw_selector *selector);
void kw_selector_deinit(struct kw_selector *selector);

/* `first` is the command's first argument, for rules such as +select|0. It may be NULL. */
bool kw_selector_allows_command(const struct kw_selector *selector, const struct kw_command *cmd,
                                const struct kw_arg *first);
/* If `key` is NULL or has no data, checks that every key is allowed. */
bool kw_selector_allows_key(const struct kw_selector *selector, const struct kw_arg *key, unsigned access);
bool kw_selector_allows_database(const struct kw_selector *selector, unsigned database);
/* A PSUBSCRIBE pattern must equal one of the selector's patterns exactly. */
bool kw_selector_allows_channel(const struct kw_selector *selector, const struct kw_arg *name, bool is_pattern);

/*
 * Returns the argument of a rule such as +select|0, which partially allows a denied command. The data is NULL for any
 * other rule, and for a rule that a later one overrides.
 */
struct kw_arg kw_selector_first_argument(const struct kw_selector *selector, const struct kw_acl_item *rule,
                                         const struct kw_command *cmd);
