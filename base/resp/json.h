/* Converts RESP to JSON. Thread-safe. */
#ifndef KW_BASE_RESP_JSON_H
#define KW_BASE_RESP_JSON_H

#include "base/json.h"

/*
 * Converts one untrusted RESP3 value: maps become objects, and arrays and sets become arrays. Returns a new reference.
 * The whole result is JSON null if the input is empty, contains an error, is malformed, or is nested too deeply.
 */
json_t *kw_json_from_resp(const char *resp, size_t len);

#endif
