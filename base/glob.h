/*
 * Glob patterns as Redis matches them (KEYS, PSUBSCRIBE, CONFIG GET): `*`, `?`, `[abc]`, `[^a-z]`, and `\` before a
 * literal character. Allocates nothing and cannot fail. Thread-safe.
 */
#pragma once

#include "base/base.h"

/*
 * Returns true if `pattern` matches all of `text`, following stringmatchlen() in Redis 7.0. Both are binary-safe.
 * `nocase` ignores ASCII case. An unclosed `[` extends to the end of the pattern, and only the empty pattern matches
 * the empty text. Matching takes up to pattern_len * text_len steps, so callers must bound both lengths.
 */
bool kw_glob_match(const char *pattern, size_t pattern_len, const char *text, size_t text_len, bool nocase);
