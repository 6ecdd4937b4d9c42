/* Decodes UTF-8 (RFC 3629). Thread-safe. */
#pragma once

#include "base/arg.h"

/* Returns the length of the character at the start of `text`, or 0 if it is invalid. `code_point` may be NULL. */
size_t kw_utf8_decode(struct kw_arg text, uint32_t *code_point);

/* Returns true if `text` is valid UTF-8 without NUL, which is what a text file can hold. */
bool kw_utf8_is_text(struct kw_arg text);
