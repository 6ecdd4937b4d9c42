/*
 * Configuration syntax helpers: a tokenizer, quoting, and a string builder. Sizes depend on input files, so every
 * allocation uses a _try function and failures are reported instead of aborting.
 */
#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"

void kw_config_text_append(struct kw_config_text *text, const void *bytes, size_t len) {
    if (text->failed) return;
    if (text->cap - text->len <= len) {
        size_t cap = (text->len + len + 1) * 2;
        char *data = kw_realloc_try(text->data, cap);
        if (!data) {
            text->failed = true;
            return;
        }
        text->data = data;
        text->cap = cap;
    }
    if (len > 0) memcpy(text->data + text->len, bytes, len);
    text->len += len;
    text->data[text->len] = '\0';
}

void kw_config_text_puts(struct kw_config_text *text, const char *string) {
    kw_config_text_append(text, string, strlen(string));
}

char *kw_config_text_take(struct kw_config_text *text) {
    kw_config_text_append(text, "", 0); /* an empty text becomes "" instead of NULL */
    char *data = text->failed ? NULL : text->data;
    if (!data) kw_free(text->data);
    *text = (struct kw_config_text){0};
    return data;
}

void kw_config_text_deinit(struct kw_config_text *text) {
    kw_free(text->data);
    *text = (struct kw_config_text){0};
}

static bool needs_quotes(const char *token, size_t len) {
    if (len == 0) return true;
    for (size_t i = 0; i < len; i++) {
        unsigned char c = (unsigned char)token[i];
        if (c <= ' ' || c == 0x7f || c == '"' || c == '\'') return true;
    }
    return false;
}

static void append_escaped(struct kw_config_text *text, char c) {
    static const char named[] = "\n\r\t\b\a", letters[] = "nrtba";
    char escape[8];
    const char *at = c ? strchr(named, c) : NULL;
    unsigned char byte = (unsigned char)c;
    if (c == '"' || c == '\\') {
        snprintf(escape, sizeof(escape), "\\%c", c);
    } else if (at) {
        snprintf(escape, sizeof(escape), "\\%c", letters[at - named]);
    } else if (byte < ' ' || byte == 0x7f) {
        snprintf(escape, sizeof(escape), "\\x%02x", byte);
    } else {
        kw_config_text_append(text, &c, 1);
        return;
    }
    kw_config_text_puts(text, escape);
}

void kw_config_text_token(struct kw_config_text *text, const char *token, size_t len) {
    if (!needs_quotes(token, len)) {
        kw_config_text_append(text, token, len);
        return;
    }
    kw_config_text_append(text, "\"", 1);
    for (size_t i = 0; i < len; i++) append_escaped(text, token[i]);
    kw_config_text_append(text, "\"", 1);
}

int kw_config_tokens_split(struct kw_config_tokens *tokens, const char *text, size_t len) {
    /* Tokens have separators, so there are at most len / 2 + 1, and len + 1 bytes also hold their NULs. */
    size_t array = (len / 2 + 1) * sizeof(struct kw_arg);
    struct kw_arg *token = kw_malloc_try(array + len + 1);
    *tokens = (struct kw_config_tokens){token, 0};
    if (!token) return KW_ENOMEM;

    const char *at = text, *end = text + len;
    char *out = (char *)token + array;
    for (;;) {
        while (at < end && isspace((unsigned char)*at)) at++;
        if (at == end) return 0;
        char *start = out;
        if (!kw_unquote(&at, end, 0, &out)) {
            kw_config_tokens_deinit(tokens);
            return KW_EINVALID;
        }
        token[tokens->count++] = (struct kw_arg){start, (size_t)(out - start)};
        *out++ = '\0';
    }
}

void kw_config_tokens_deinit(struct kw_config_tokens *tokens) {
    kw_free(tokens->items);
    *tokens = (struct kw_config_tokens){0};
}
