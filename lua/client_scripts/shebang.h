/* Parses a script's header: flags ("#!lua flags=no-writes") and a title ("-- name: reserve"). Thread-safe. */
#pragma once

#include "base/str.h"

/* Returns false, and writes Redis's error to the empty string `error`, if the script has an invalid first line. */
bool kw_shebang_check(const char *text, size_t len, struct kw_str *error);

/* Returns false if the shebang selects another engine. */
bool kw_shebang_is_lua(const char *text, size_t len);

/* Returns true if the script declares the flag, such as "allow-oom". */
bool kw_shebang_has_flag(const char *text, size_t len, const char *flag);

static inline bool kw_shebang_declares_no_writes(const char *text, size_t len) {
    return kw_shebang_has_flag(text, len, "no-writes");
}

/* Returns the offset after the shebang line, or 0 if there is none. */
size_t kw_shebang_skip(const char *text, size_t len);

enum { KW_SCRIPT_TITLE_SIZE = 64 };

/* Writes the start of the script's leading comment, without a "name:" prefix. Writes "" if there is no such comment. */
void kw_shebang_title(const char *text, size_t len, char out[KW_SCRIPT_TITLE_SIZE]);
