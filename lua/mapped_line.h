/*
 * The line that lets a script in a numbered database work with the application's names. Nodes store the keys under
 * others (see cluster/names/space.h), and a script may make names that it did not declare. So the line replaces `redis`
 * by a table whose call() and pcall() map the names of each command, and KEYS gets the application's names back.
 *
 * It stands on the script's first line, so that line numbers stay right. As the last key it expects the name of the
 * database's empty key: that is what goes in front of every name. So one text serves all databases. For families in
 * database 0 it has their rules instead.
 */
#ifndef KW_LUA_MAPPED_LINE_H
#define KW_LUA_MAPPED_LINE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"

enum kw_script_fit {
    KW_SCRIPT_PLAIN, /* it names no key but KEYS[n], behind a command with one key: with stored names it works as it is
                      */
    KW_SCRIPT_LINED, /* it needs the line, and one more key */
    KW_SCRIPT_REFUSED, /* it calls code that the line does not reach; `why` names the function */
};

/*
 * Appends the script with its line to `out` when it needs one. `names`: see kw_families_lua(); the line then expects no
 * more key, but the application's names of all keys as the last arguments, so that no script has to find them. NULL:
 * for databases 1 to 15. `why` is static. Any thread.
 */
enum kw_script_fit kw_script_add_line(const char *text, size_t len, const char *names, struct kw_str *out,
                                      const char **why);

/* Finds the line in a text that was sent to a node, so that it can be left out: `*line` bytes at `*at`. Any thread. */
bool kw_script_find_line(const char *text, size_t len, size_t *at, size_t *line);

#endif
