/* Writes JSON (RFC 8259) to the end of a string. Any thread. */
#ifndef KW_BASE_RESP_JSON_H
#define KW_BASE_RESP_JSON_H

#include <stddef.h>

#include "base/str.h"

/* A string of any bytes: quotes and control characters are escaped, and what is not UTF-8 becomes U+FFFD. */
void kw_json_string(struct kw_str *out, const char *text, size_t len);

/*
 * One RESP3 value: maps become objects, arrays and sets arrays. The bytes are not trusted. Writes null in place of the
 * whole if they are empty, an error, malformed or nested too deeply.
 */
void kw_json_of_resp(struct kw_str *out, const char *resp, size_t len);

#endif
