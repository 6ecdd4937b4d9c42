/*
 * The keyspace preamble lets a script use the client's key names in databases 1 to 15 and in key families. Nodes store
 * such keys under other names (see cluster/keyspace/namespace.h), and a script can compute names that it did
 * not declare. The preamble therefore restores the client's names in KEYS, and has the names in each call translated.
 * The planner (lua/rewrite/script_plan.h) chooses between two forms:
 *
 *   For the module   Each call gets the rule as an additional first argument, which the filter removes
 *                    (module/families/script_keys.h). redis.call('GET', id) becomes redis.call(__keyspace,'GET', id).
 *   For Lua          `redis` is shadowed with a table whose call() and pcall() translate commands and replies.
 *
 * The preamble is prepended to the script's first line, so line numbers do not change. It depends only on the kind of
 * database, so one text serves all databases of a kind. It expects this in addition to the client's arguments:
 *
 *   database in one slot   the stored name of the empty key, which is the prefix of all names, as the last key
 *   distributed database   that prefix as the last argument, if there are no keys
 *   families               the client's names of all keys as the last arguments
 *
 * A script that may use the reply of PUBLISH accepts one more argument after all of these: KW_SCRIPT_SUBSCRIBERS,
 * followed by the entries that scripts/keyspace/publish.lua describes. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_namespace;
struct kw_script_facts;

#define KW_SCRIPT_SUBSCRIBERS "\0\0keyway:subscribers "

/* Returns true if renaming the command's keys is not enough, so that only the form for Lua can translate it. */
bool kw_keyspace_preamble_needs_handler(const struct kw_namespace *ns, const struct kw_command *cmd,
                                        bool counts_subscribers);

/* Appends the script in the form for the module. `facts` are those of `text`, and must show every command. */
void kw_keyspace_preamble_append_for_module(const struct kw_namespace *ns, const struct kw_script_facts *facts,
                                            struct kw_arg text, struct kw_str *out);

/* Appends the script in the form for Lua. With `is_wrapped`, `text` is a variant of the script that has these facts. */
void kw_keyspace_preamble_append_for_lua(const struct kw_namespace *ns, const struct kw_script_facts *facts,
                                         struct kw_arg text, bool is_wrapped, struct kw_str *out);

/*
 * Appends a database script (db_script.h) that runs the SORT or SORT_RO command in its ARGV, which has the
 * client's names. It needs the additional key of a database in one slot, and no additional arguments.
 */
void kw_keyspace_preamble_append_sort(const struct kw_namespace *ns, struct kw_str *out);
