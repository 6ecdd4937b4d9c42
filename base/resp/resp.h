/*
 * Reads complete, untrusted RESP values in memory, without copying or allocating. No I/O; thread-safe.
 *
 * The cursor iterates element by element. An aggregate's children follow its header. The reader expects a known shape.
 * After an unexpected or missing element, `failed` is set and every function returns an empty result.
 */
#pragma once

#include "base/arg.h"

/* One element: a string with its payload, a line, or the header of an aggregate. */
struct kw_resp_item {
    char type;
    bool null;
    uint64_t count;   /* number of child elements that follow */
    struct kw_arg at; /* borrowed; a string's payload or a line's text */
};

struct kw_resp_cursor {
    const char *at, *end;
};

/* Reads one element. Returns false at the end of input or on invalid RESP. */
bool kw_resp_next(struct kw_resp_cursor *c, struct kw_resp_item *item);
/* Skips `count` elements, including their children. */
bool kw_resp_skip(struct kw_resp_cursor *c, uint64_t count);

struct kw_resp_reader {
    struct kw_resp_cursor cursor; /* borrowed; the unread bytes */
    bool failed;
};

/* `bytes` may be NULL if `len` is 0, as in an empty struct kw_str. */
static inline struct kw_resp_reader kw_resp_reader_over(const char *bytes, size_t len) {
    return (struct kw_resp_reader){{bytes, len > 0 ? bytes + len : bytes}, false};
}

/* Returns the type byte of the next element, or 0 at the end. */
char kw_resp_peek(const struct kw_resp_reader *reader);

/* Returns the bytes of the next element, of any type, including its header and nested elements. */
struct kw_arg kw_resp_take_raw(struct kw_resp_reader *reader);

/* Reads the header of an array and returns its length, which is at most the number of unread bytes. */
size_t kw_resp_take_array(struct kw_resp_reader *reader);

/* Returns the contents of a bulk string. Its data is never NULL. */
struct kw_arg kw_resp_take_string(struct kw_resp_reader *reader);

long long kw_resp_take_integer(struct kw_resp_reader *reader);

/*
 * Returns true if `reply` is an error whose code, its first word, is `code` ("BUSY" does not match -BUSYKEY). The
 * start of the reply is enough, up to and including the byte after the code. `reply` may be NULL if `len` is 0.
 */
bool kw_resp_is_error(const char *reply, size_t len, const char *code);

/* Returns the length of the first line of a reply, without CRLF, or `len` if the line is incomplete. */
size_t kw_resp_line_len(const char *reply, size_t len);
