/* Converts RESP to JSON. Thread-safe. */
#pragma once

#include "base/json.h"

/*
 * Appends one untrusted RESP3 value as JSON: maps become objects, and arrays and sets become arrays. Appends only null
 * if the input is empty, contains an error, is malformed, or is nested too deeply.
 */
void kw_resp_json_append(struct kw_str *out, const char *resp, size_t len);
