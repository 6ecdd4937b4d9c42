/*
 * The line of Lua that lets a script use the client's key names in databases 1 to 15 and in key families. Nodes store
 * such keys under other names (see cluster/keyspace/namespace.h), and a script can compute names that it did not
 * declare. The line therefore restores the client's names in KEYS, and replaces `redis` by a table whose call() and
 * pcall() translate the names in each command and its reply. Its source is scripts/keyspace/preamble.lua.
 *
 * The line is put in front of the script's first line, so line numbers do not change. It depends only on the kind of
 * database, so one text serves all databases of a kind. It expects this in addition to the client's arguments:
 *
 *   database in one slot   the stored name of the empty key, which is the prefix of all names, as the last key
 *   distributed database   that prefix as the last argument, if there are no keys
 *   families               the client's names of all keys as the last arguments
 *
 * A script that can publish accepts one more argument after all of these: KW_SCRIPT_SUBSCRIBERS, followed by the
 * entries that scripts/keyspace/publish.lua describes. Any thread.
 */
#ifndef KW_LUA_REWRITE_KEYSPACE_PREAMBLE_H
#define KW_LUA_REWRITE_KEYSPACE_PREAMBLE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"

struct kw_space;

#define KW_SCRIPT_SUBSCRIBERS "\0\0keyway:subscribers "

enum kw_script_fit {
    KW_SCRIPT_PLAIN,     /* provably works with stored names in KEYS, and is sent unchanged */
    KW_SCRIPT_LINED,     /* needs the line and its additional arguments */
    KW_SCRIPT_COMPUTED,  /* the same, and it can call a command that its text does not name, such as PUBLISH */
    KW_SCRIPT_PUBLISHES, /* the same, and it may use the reply of a PUBLISH that its text names */
};

/* Appends the script with its line to `out` if it needs one. */
enum kw_script_fit kw_script_add_line(const char *text, size_t len, const struct kw_space *space, struct kw_str *out);

/*
 * Appends a script that runs the SORT or SORT_RO command in its ARGV, which has the client's names. It needs the
 * additional key of a database in one slot, and no additional arguments.
 */
void kw_script_put_sort(const struct kw_space *space, struct kw_str *out);

/* Finds the line in a text that was sent to a node, so that it can be removed: `*line` bytes at `*at`. */
bool kw_script_find_line(const char *text, size_t len, size_t *at, size_t *line);

#endif
