/* Parses durations such as "250ms", "1.5s" and "1h30m". Thread-safe. */
#pragma once

#include "base/base.h"

enum { KW_MICROSECOND = 1, KW_MILLISECOND = 1000, KW_SECOND = 1000000 };

/* Returns the microseconds in "seconds", "milliseconds" or "microseconds" (in any case), or else 0. Accepts NULL. */
long long kw_duration_unit(const char *name);

/*
 * Parses one or more numbers, each followed by us, ms, s, m, h or d, into a multiple of `unit_us` microseconds. Returns
 * 0, KW_EINVALID if the syntax is wrong or the value overflows, or KW_ERANGE if it is not a whole multiple. A bare
 * number is invalid, because its meaning depends on the caller.
 */
int kw_duration_parse(const char *text, size_t len, long long unit_us, long long *value);
