/* What a script calls itself in the comment that it begins with: "-- name: reserve". Any thread. */
#ifndef KW_LUA_REGISTRY_TITLE_H
#define KW_LUA_REGISTRY_TITLE_H

#include <stddef.h>

enum { KW_SCRIPT_TITLE = 64 };

/*
 * The name; without "name:" the first words of the comment, for example of BullMQ's scripts. "" when the script does
 * not begin with a comment. A line with #! may stand before it.
 */
void kw_script_title(const char *text, size_t len, char out[KW_SCRIPT_TITLE]);

#endif
