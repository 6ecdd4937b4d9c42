/* What a script declares on its first line: "#!lua flags=no-writes,allow-stale" (Redis 7.0). Any thread. */
#ifndef KW_LUA_SHEBANG_H
#define KW_LUA_SHEBANG_H

#include <stdbool.h>
#include <stddef.h>

/* Whether the script declares that it only reads. */
bool kw_script_declares_no_writes(const char *text, size_t len);

/* Where the script begins behind "#!lua". */
size_t kw_script_behind_shebang(const char *text, size_t len);

#endif
