/*
 * A selector of Redis's ACL: the commands, keys, channels and databases that may be used together. A user has one or
 * more.
 *
 * Rules for commands are kept by name and in order, and the last one that concerns a command decides. So they also hold
 * for commands that are learned from the nodes later, and mean the same at every proxy. Pure; a selector that is no
 * longer changed may be read by any thread.
 */
#ifndef KW_CLUSTER_ACL_SELECTOR_H
#define KW_CLUSTER_ACL_SELECTOR_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

/* What is done with a key. Neither: only that it exists, or its size, is found out. */
enum { KW_ACCESS_READ = 1, KW_ACCESS_WRITE = 2, KW_ACCESS_BOTH = 3 };

/* Texts in the order in which they were given. */
struct kw_acl_list {
    struct kw_acl_item {
        char *text; /* own */
        size_t len;
        unsigned value;
    } * items; /* own */
    size_t count;
};

/* The item with this text; NULL: none. Borrowed until the list changes. */
struct kw_acl_item *kw_acl_list_find(const struct kw_acl_list *list, const char *text, size_t len);
/* The same, but a missing one is appended, with the value 0. */
struct kw_acl_item *kw_acl_list_add(struct kw_acl_list *list, const char *text, size_t len);
void kw_acl_list_remove(struct kw_acl_list *list, struct kw_acl_item *item);
void kw_acl_list_clear(struct kw_acl_list *list);

/* All zero: it allows no command. */
struct kw_selector {
    bool all_commands; /* those that no rule concerns */
    bool all_keys, all_channels;
    struct kw_acl_list rules; /* "get", "config|get", "select|0", "@read", in lower case; the value: it is allowed */
    struct kw_acl_list keys;  /* patterns; the value: KW_ACCESS_ flags */
    struct kw_acl_list channels;
    bool limits_databases; /* Valkey's db= and resetdbs rules: only `databases` are allowed */
    unsigned *databases;   /* own; ascending, without duplicates */
    size_t database_count;
    bool *allowed; /* own; what the rules say of each command of the table, by id; made by kw_selector_seal */
};

extern const char kw_acl_syntax_error[];

/*
 * Applies one rule of ACL SETUSER, which is not empty. `any_name` accepts unknown commands and categories. Returns
 * NULL, or Redis's words for what is wrong; static.
 */
const char *kw_selector_apply(struct kw_selector *selector, const struct kw_arg *rule, bool any_name);
/* Whether the rule is db=, alldbs or resetdbs, which Valkey has since 9.1 and Redis lacks. */
bool kw_selector_is_database_rule(const struct kw_arg *rule);
/* To be called after the last rule, and before the questions below. */
void kw_selector_seal(struct kw_selector *selector);
void kw_selector_deinit(struct kw_selector *selector);

/* `first`: the command's first argument, for rules such as +select|0; may be NULL. */
bool kw_selector_allows_command(const struct kw_selector *selector, const struct kw_command *cmd,
                                const struct kw_arg *first);
/* `key` NULL, or without data: whatever its name is. */
bool kw_selector_allows_key(const struct kw_selector *selector, const struct kw_arg *key, unsigned access);
bool kw_selector_allows_database(const struct kw_selector *selector, unsigned database);
/* A pattern of PSUBSCRIBE must be one of the selector's own, letter by letter. */
bool kw_selector_allows_channel(const struct kw_selector *selector, const struct kw_arg *name, bool is_pattern);

/*
 * The argument with which a rule such as +select|0 allows a command that is not allowed as a whole. Its data is NULL
 * for any other rule, and for one that a later rule has undone.
 */
struct kw_arg kw_selector_first_argument(const struct kw_selector *selector, const struct kw_acl_item *rule,
                                         const struct kw_command *cmd);

/* Whether a text has a blank or NUL, which no name or pattern may have. */
bool kw_acl_has_blank(const char *text, size_t len);

#endif
