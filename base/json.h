/*
 * JSON (RFC 8259) on top of Jansson. Build values with Jansson's API, and use the constructors below for data that
 * Jansson would reject. Jansson allocates through base/alloc.h, so running out of memory aborts the process instead of
 * returning NULL. Thread-safe, but a value belongs to one thread at a time.
 */
#pragma once

#include <jansson.h>

#include "base/str.h"

/* These return a new reference, never NULL. Pass it to json_pack as "o", or to a function whose name ends in _new. */

/* A string of arbitrary bytes, including NUL. Each byte that is not part of valid UTF-8 becomes U+FFFD. */
json_t *kw_json_bytes(const char *bytes, size_t len);
/* Converts a C string to a JSON string, or NULL to null. */
json_t *kw_json_text(const char *text);
/* An integer. Jansson's integers are signed, so a value above INT64_MAX becomes the nearest real. */
json_t *kw_json_uint(uint64_t value);

/*
 * Sets a member whose key is arbitrary bytes, and takes the reference to `value`. Invalid UTF-8 and NUL in the key
 * become U+FFFD. If the key already exists, the new value replaces the old one, as it would in a JSON parser.
 */
void kw_json_set_bytes(json_t *object, const char *key, size_t key_len, json_t *value);

/*
 * Appends any value in compact form, and takes the reference. Members keep their insertion order, and reals have up to
 * 15 significant digits. NULL, which Jansson returns for a non-finite real or an invalid argument, is written as
 * null.
 */
void kw_json_append(struct kw_str *out, json_t *value);
