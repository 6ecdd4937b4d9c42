/* Borrowed strings, lists of them, and the numbers in them. A parser accepts any bytes. */
#pragma once

#include <string.h>
#include <strings.h>

#include "base/base.h"

/* Borrowed bytes. */
typedef struct {
    const char *bytes;
    size_t length;
} kw_text;

/* A borrowed array. */
typedef struct {
    const kw_text *items;
    size_t count;
} kw_list;

#define KW_TEXT(literal) ((kw_text){literal, sizeof(literal) - 1})
#define KW_LIST(...)                                                                                                   \
    ((kw_list){(const kw_text[]){__VA_ARGS__}, sizeof((const kw_text[]){__VA_ARGS__}) / sizeof(kw_text)})

static inline kw_text kw_text_from(kw_text text, size_t offset) {
    return offset ? (kw_text){text.bytes + offset, text.length - offset} : text; /* `bytes` may be NULL */
}

/* The next three are inline, so that the compiler can expand their comparisons with literals. */
static inline bool kw_text_equals(kw_text a, kw_text b) {
    return a.length == b.length && (a.length == 0 || memcmp(a.bytes, b.bytes, a.length) == 0);
}

/* Compares with `word`, ignoring case. */
static inline bool kw_text_is(kw_text text, const char *word) {
    return text.length == strlen(word) && strncasecmp(text.bytes, word, text.length) == 0;
}

/* Removes `prefix` from the start of the text. Returns false if the text does not start with it. */
static inline bool kw_text_skip(kw_text *text, const char *prefix) {
    size_t length = strlen(prefix);
    if (text->length < length || memcmp(text->bytes, prefix, length) != 0) return false;
    text->bytes += length;
    text->length -= length;
    return true;
}

bool kw_text_contains(kw_text text, const char *part);
/* Removes a decimal number from the start of the text. Returns false if there is none or it exceeds `max`. */
bool kw_text_read_number(kw_text *text, uint64_t max, uint64_t *number);
/* These return false unless the entire text is a number in range. An integer has no leading zeros. */
bool kw_text_to_number(kw_text text, uint64_t max, uint64_t *number);
bool kw_text_to_integer(kw_text text, long long *integer);
/* Writes the number backward from `end`, and returns its start. */
char *kw_format_integer(char *end, long long integer);
/* Has the same result on every node, because the journal stores it. */
uint32_t kw_text_hash(kw_text text);
