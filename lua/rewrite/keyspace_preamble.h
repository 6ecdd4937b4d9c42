/*
 * The keyspace preamble lets a script use the client's key names in databases 1 to 15 and in key families. Nodes store
 * such keys under other names (see cluster/keyspace/namespace.h), and a script can compute names that it did not
 * declare. The preamble therefore restores the client's names in KEYS, and shadows `redis` with a table whose call()
 * and pcall() translate names in commands and replies. Its source is scripts/keyspace/preamble.lua.
 *
 * That wrapper costs about as much as a short command. Where the text shows the command and its keys, the call is
 * therefore rewritten to a direct call of the server's function, with each key looked up in a table of stored names:
 *
 *   redis.call('HGET', id .. ':x', field)   becomes   __kw_redis.call('HGET', __kw_[(id .. ':x')], field)
 *
 * A script that contains "__kw_" gets no direct calls, so no script can refer to these variables. If the analysis
 * overlooks a call, that call still goes to the preamble's `redis`, and cannot leave the database.
 *
 * The preamble is prepended to the script's first line, so line numbers do not change. It depends only on the kind of
 * database, so one text serves all databases of a kind. It expects this in addition to the client's arguments:
 *
 *   database in one slot   the stored name of the empty key, which is the prefix of all names, as the last key
 *   distributed database   that prefix as the last argument, if there are no keys
 *   families               the client's names of all keys as the last arguments
 *
 * A script that can publish accepts one more argument after all of these: KW_SCRIPT_SUBSCRIBERS, followed by the
 * entries that scripts/keyspace/publish.lua describes. Thread-safe.
 */
#ifndef KW_LUA_REWRITE_KEYSPACE_PREAMBLE_H
#define KW_LUA_REWRITE_KEYSPACE_PREAMBLE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"

struct kw_namespace;

#define KW_SCRIPT_SUBSCRIBERS "\0\0keyway:subscribers "

enum kw_script_mapping {
    KW_SCRIPT_PLAIN,     /* provably works with stored names in KEYS, and is sent unchanged */
    KW_SCRIPT_PREAMBLE,  /* needs the preamble and its extra arguments */
    KW_SCRIPT_COMPUTED,  /* likewise, and may call a computed command, such as PUBLISH */
    KW_SCRIPT_PUBLISHES, /* likewise, and may use the reply of a literal PUBLISH */
};

/* Appends the script with its preamble to `out`, if it needs one. */
enum kw_script_mapping kw_keyspace_preamble_add(const char *text, size_t len, const struct kw_namespace *ns,
                                                struct kw_str *out);

/*
 * Appends a script that runs the SORT or SORT_RO command in its ARGV, which has the client's names. It needs the
 * additional key of a database in one slot, and no additional arguments.
 */
void kw_keyspace_preamble_put_sort(const struct kw_namespace *ns, struct kw_str *out);

/* Appends the client's text of a rewritten script to `out`. Returns false, and appends nothing, if it has no preamble.
 */
bool kw_keyspace_preamble_remove(const char *text, size_t len, struct kw_str *out);

/* Restores the client's name of a function that a rewritten script's syntax error quotes. `error` must not be empty. */
void kw_keyspace_preamble_restore_error(struct kw_str *error);

#endif
