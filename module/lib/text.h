/* Borrowed strings, lists of them, and the numbers in them. A parser accepts any bytes. */
#pragma once

#include <string.h>
#include <strings.h>

#include "base/base.h"

/* Borrowed bytes. Unlike a struct kw_arg, a text is always contiguous, and a NULL `data` means that it is missing. */
struct kw_text {
    const char *data;
    size_t len;
};

/* A borrowed array. */
struct kw_text_list {
    const struct kw_text *items;
    size_t count;
};

#define KW_TEXT(literal) ((struct kw_text){literal, sizeof(literal) - 1})
#define KW_LIST(...)                                                                                                   \
    ((struct kw_text_list){(const struct kw_text[]){__VA_ARGS__},                                                      \
                           sizeof((const struct kw_text[]){__VA_ARGS__}) / sizeof(struct kw_text)})

static inline struct kw_text kw_text_from(struct kw_text text, size_t offset) {
    return offset ? (struct kw_text){text.data + offset, text.len - offset} : text; /* `data` may be NULL */
}

/* The next three are inline, so that the compiler can expand their comparisons with literals. */
static inline bool kw_text_equals(struct kw_text a, struct kw_text b) {
    return a.len == b.len && (a.len == 0 || memcmp(a.data, b.data, a.len) == 0);
}

/* Compares with `word`, ignoring case. */
static inline bool kw_text_is(struct kw_text text, const char *word) {
    return text.len == strlen(word) && strncasecmp(text.data, word, text.len) == 0;
}

/* Removes `prefix` from the start of the text. Returns false if the text does not start with it. */
static inline bool kw_text_skip(struct kw_text *text, const char *prefix) {
    size_t length = strlen(prefix);
    if (text->len < length || memcmp(text->data, prefix, length) != 0) return false;
    text->data += length;
    text->len -= length;
    return true;
}

bool kw_text_contains(struct kw_text text, const char *part);
/* Removes a decimal number from the start of the text. Returns false if there is none or it exceeds `max`. */
bool kw_text_read_number(struct kw_text *text, uint64_t max, uint64_t *number);
/* These return false unless the entire text is a number in range. An integer has no leading zeros. */
bool kw_text_to_number(struct kw_text text, uint64_t max, uint64_t *number);
bool kw_text_to_integer(struct kw_text text, long long *integer);
/* Writes the number backward from `end`, and returns its start. */
char *kw_text_format_integer(char *end, long long integer);
/* Has the same result on every node, because the journal stores it. */
uint32_t kw_text_hash(struct kw_text text);
uint64_t kw_text_hash64(struct kw_text text);
