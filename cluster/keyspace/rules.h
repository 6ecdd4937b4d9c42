/*
 * Where a command has key names, in the request and in the reply. Numbered databases and key families use this to map
 * names. A command without a rule is rejected there, because it would access keys by their unmapped names.
 */
#ifndef KW_CLUSTER_KEYSPACE_RULES_H
#define KW_CLUSTER_KEYSPACE_RULES_H

#include <stdbool.h>

#include "cluster/catalog/command.h"

enum kw_name_rule {
    KW_NAMES_UNKNOWN, /* the command is refused */
    KW_NAMES_NONE,    /* nowhere */
    KW_NAMES_KEYS,    /* where kw_command_keys() finds them; none in the reply */
    KW_NAMES_FIRST,   /* the same, and the reply's first element is one */
    KW_NAMES_STREAMS, /* the same, and the reply has one in front of each stream's entries */
    KW_NAMES_TRANSACTION /* each element of the reply by the rule of its command */,
    KW_NAMES_SCRIPT,   /* keys, and what the script makes of them */
    KW_NAMES_FUNCTION, /* the keys that it is given; others only if it is known to touch none */
    KW_NAMES_PREFIXES, /* CLIENT TRACKING */
    KW_NAMES_SORT,     /* keys, and patterns behind BY and GET */
    KW_NAMES_COPY,     /* keys, and a number of a database */
    KW_NAMES_FENCED,   /* those of the command behind its own words */
    KW_NAMES_SELECT,   /* a number of a database */
    KW_NAMES_DATABASE, /* none in the request, but it goes through the whole database */
};

enum { KW_FENCED_WORDS = 3 }; /* FENCED name token, in front of a command */

/* Returns the rule of any command in the catalog, including learned ones. Any thread. */
enum kw_name_rule kw_name_rule(const struct kw_command *cmd);

/* Whether the reply may have names. */
static inline bool kw_name_rule_replies(enum kw_name_rule rule) {
    return rule == KW_NAMES_FIRST || rule == KW_NAMES_STREAMS || rule == KW_NAMES_TRANSACTION;
}

/* EVAL, EVALSHA, FCALL and their _RO forms. */
static inline bool kw_name_rule_runs_script(enum kw_name_rule rule) {
    return rule == KW_NAMES_SCRIPT || rule == KW_NAMES_FUNCTION;
}

#endif
