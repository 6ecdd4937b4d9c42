/* The output of --json. Main thread. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/json.h"
#include "base/str.h"

/*
 * Functions that return a value return a new reference, and functions that take a `value` consume it. In strings,
 * U+FFFD replaces bytes that are not UTF-8. Pass text that may contain such bytes to json_pack as "o" with
 * kw_json_text, because "s" rejects it.
 */

json_t *kw_cli_json_lines(const struct kw_str *text); /* an array with one string per line */
json_t *kw_cli_json_value(const redisReply *reply);   /* a number, string, array or null */
json_t *kw_cli_json_map(const redisReply *map);       /* an object, from a flat array of names and values */
json_t *kw_cli_json_maps(const redisReply *list);     /* an array of such objects; empty for NULL */

/* Appends the members of the object that json_pack builds from `format`. Returns `object`. */
json_t *kw_cli_json_add(json_t *object, const char *format, ...);

/* These format `value` on one line. kw_cli_json_print writes the line to standard output and flushes it. */
void kw_cli_json_append(struct kw_str *out, json_t *value);
void kw_cli_json_print(json_t *value);

/* Returns true once kw_cli_json_print has been called. */
bool kw_cli_json_was_printed(void);
