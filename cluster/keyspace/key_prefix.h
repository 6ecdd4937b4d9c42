/* Groups keys by the start of their names, for reports on time and memory. Thread-safe. */
#pragma once

#include "base/arg.h"

enum { KW_KEY_PREFIX_SIZE = 64 };

/*
 * Writes a printable pattern for a stored key, such as "user:*" for "user:17:cart". It has at most `depth` segments,
 * and omits what usually identifies one key: the last of several segments, and the first number with all that follows
 * it.
 */
void kw_key_prefix(struct kw_arg stored, unsigned depth, char out[KW_KEY_PREFIX_SIZE]);
