/* Times in the format of RFC 3339, as Unix milliseconds. No I/O. */
#pragma once

#include "base/base.h"

/* Returns a text such as "2027-01-31T14:05:09.120Z". */
struct kw_moment_text {
    char text[40];
} kw_moment_format(int64_t ms);

/* Requires a time zone, because guessing one would restore another moment. Drops the digits after the milliseconds. */
bool kw_moment_parse(const char *text, int64_t *ms);

/* Does the same for the value of an option. Returns false after reporting an error. */
bool kw_moment_parse_option(const char *option, const char *text, int64_t *ms);

int64_t kw_moment_now_ms(void);
