/* Command arguments as (pointer, length) slices. They borrow the request's bytes and share their lifetime. */
#pragma once

#include <string.h>

#include "base/base.h"

struct kw_arg {
    const char *data; /* borrowed; not NUL-terminated; NULL when the argument is large and not contiguous */
    size_t len;       /* bytes */
};

/* Parses the leading decimal digits of [at, end). Returns SIZE_MAX if there are none, or on overflow. */
static inline size_t kw_arg_digits(const char *at, const char *end) {
    size_t number = 0;
    const char *first = at;
    for (; at < end && *at >= '0' && *at <= '9'; at++) {
        if (number > SIZE_MAX / 10 - 1) return SIZE_MAX;
        number = number * 10 + (size_t)(*at - '0');
    }
    return at > first ? number : SIZE_MAX;
}

/* Returns true if the `len` bytes at `text` start with `prefix`. */
static inline bool kw_starts_with(const char *text, size_t len, const char *prefix) {
    return len >= strlen(prefix) && memcmp(text, prefix, strlen(prefix)) == 0;
}

/* Like strtoll(), for bytes that are not NUL-terminated. Returns 0 if there is no number. */
long long kw_arg_signed_digits(const char *at, const char *end);

/* Returns true if the argument equals `word`, ignoring case. */
bool kw_arg_is(const struct kw_arg *arg, const char *word);
/* Like kw_arg_is, but ignores everything after a NUL, as Redis does when it compares command options. */
bool kw_arg_is_option(const struct kw_arg *arg, const char *word);
/* Returns true if it has only printable ASCII without spaces, which Redis requires of client names. */
bool kw_arg_is_visible(const struct kw_arg *arg);
/* Parses an integer by Redis's rules. Returns false if the argument is not one. */
bool kw_arg_int(const struct kw_arg *arg, long long *out);
/* Parses up to 20 decimal digits and nothing else. Returns false if that fails, or if the number exceeds `max`. */
bool kw_arg_uint(struct kw_arg arg, uint64_t max, uint64_t *out);

/* Borrows a C string. */
static inline struct kw_arg kw_arg_of(const char *text) {
    return (struct kw_arg){text, strlen(text)};
}

/* These two compare bytes, so case matters. The arguments must be contiguous. */
static inline bool kw_arg_same(struct kw_arg a, struct kw_arg b) {
    return a.len == b.len && (a.len == 0 || memcmp(a.data, b.data, a.len) == 0);
}

static inline bool kw_arg_equals(struct kw_arg arg, const char *text) {
    return kw_arg_same(arg, kw_arg_of(text));
}

/* Returns true if one of the two texts starts with the other. */
static inline bool kw_arg_overlaps(struct kw_arg a, struct kw_arg b) {
    return memcmp(a.data, b.data, a.len < b.len ? a.len : b.len) == 0;
}

/* Returns the bytes of `*rest` before the first `separator`, or all of them, and advances past that separator. */
struct kw_arg kw_arg_cut(struct kw_arg *rest, char separator);

/* Returns the value of a hexadecimal digit in either case, or -1. */
int kw_arg_hex_digit(char c);

enum {
    KW_UNQUOTE_ADJACENT = 1, /* the argument continues after a closing quote */
    KW_UNQUOTE_NUL_ENDS = 2, /* an unescaped NUL ends the input */
};

/*
 * Copies the argument at `*at` to `*out` without its quotes and escapes, as Redis's sdssplitargs does, and advances
 * both. It writes no more than it reads. Returns false if a quote is unclosed, or not followed by whitespace or the
 * end.
 */
bool kw_arg_unquote(const char **at, const char *end, unsigned flags, char **out);

/* Returns true if the text contains whitespace or NUL, which are invalid in ACL names and patterns. */
bool kw_arg_has_whitespace(const char *text, size_t len);
