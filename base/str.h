/*
 * A growable, NUL-terminated byte string for locally generated replies and reports; not for the data path. Appending
 * aborts if memory runs out, so bound the input.
 */
#pragma once

#include <stdarg.h>

#include "base/base.h"

struct kw_str {
    char *data; /* owned; NULL while empty */
    size_t len; /* bytes, without the NUL */
    size_t cap;
};

void kw_str_deinit(struct kw_str *str);                             /* frees the memory; leaves an empty string */
void kw_str_clear(struct kw_str *str);                              /* empties the string; keeps the memory */
void kw_str_set(struct kw_str *str, const void *bytes, size_t len); /* replaces the contents */
void kw_str_append(struct kw_str *str, const void *bytes, size_t len);
void kw_str_append_text(struct kw_str *str, const char *text);
void kw_str_printf(struct kw_str *str, const char *fmt, ...) KW_PRINTF(2, 3);
void kw_str_vprintf(struct kw_str *str, const char *fmt, va_list args) KW_PRINTF(2, 0);

enum { KW_RESP_HEADER_MAX = 24 }; /* the type, 20 digits and CRLF */

/* Writes "<type><number>\r\n" to `out`, which has KW_RESP_HEADER_MAX bytes. Returns the length. */
size_t kw_str_format_resp_header(char *out, char type, unsigned long long number);

/* These append RESP2. */
void kw_str_resp_bulk(struct kw_str *str, const void *bytes, size_t len);
void kw_str_resp_text(struct kw_str *str, const char *text);          /* a C string as a bulk string */
void kw_str_resp_count(struct kw_str *str, unsigned long long count); /* decimal digits as a bulk string */
void kw_str_resp_int(struct kw_str *str, long long value);
void kw_str_resp_named_int(struct kw_str *str, const char *name, long long value); /* a map entry */
void kw_str_resp_named_text(struct kw_str *str, const char *name, const char *value);
void kw_str_resp_array(struct kw_str *str, size_t count);
void kw_str_resp_nil(struct kw_str *str);
void kw_str_resp_simple(struct kw_str *str, const char *text); /* +text */
/* Appends "-text". CR and LF become spaces, so that they cannot terminate the reply early. */
void kw_str_resp_error(struct kw_str *str, const char *fmt, ...) KW_PRINTF(2, 3);

/* These append in RESP version `resp` (2 or 3). In RESP2, a map becomes a flat array and a double a bulk string. */
void kw_str_resp_map(struct kw_str *str, int resp, size_t pairs);
void kw_str_resp_set(struct kw_str *str, int resp, size_t count);
void kw_str_resp_push(struct kw_str *str, int resp, size_t count);
void kw_str_resp_null(struct kw_str *str, int resp);       /* RESP2: a nil bulk string */
void kw_str_resp_null_array(struct kw_str *str, int resp); /* RESP2: a nil array */
void kw_str_resp_double(struct kw_str *str, int resp, double value);
/* Appends human-readable text (INFO, CLIENT LIST), as a "txt" verbatim string in RESP3. */
void kw_str_resp_verbatim(struct kw_str *str, int resp, const void *bytes, size_t len);
