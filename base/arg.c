/* Compares, parses and copies command arguments, and uses lists of them as records. */
#include "base/arg.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/record.h"

long long kw_signed_digits(const char *at, const char *end) {
    char text[24] = "";
    for (size_t i = 0; at < end && i < sizeof(text) - 1; i++) text[i] = *at++;
    return strtoll(text, NULL, 10);
}

bool kw_arg_is(const struct kw_arg *arg, const char *word) {
    return arg->data && arg->len == strlen(word) && strncasecmp(arg->data, word, arg->len) == 0;
}

bool kw_arg_is_option(const struct kw_arg *arg, const char *word) {
    size_t len = strlen(word);
    if (!arg->data || arg->len < len || (arg->len > len && arg->data[len])) return false;
    return strncasecmp(arg->data, word, len) == 0;
}

bool kw_arg_is_visible(const struct kw_arg *arg) {
    for (size_t i = 0; i < arg->len; i++) {
        if (arg->data[i] < '!' || arg->data[i] > '~') return false;
    }
    return true;
}

bool kw_arg_int(const struct kw_arg *arg, long long *out) {
    if (arg->len == 0 || arg->len > sizeof("-9223372036854775808") - 1) return false;
    bool is_negative = arg->data[0] == '-';
    if (arg->len == is_negative || (arg->data[is_negative] == '0' && arg->len > 1)) return false;
    long long value = 0;
    for (size_t i = is_negative; i < arg->len; i++) {
        int digit = arg->data[i] - '0';
        if (digit < 0 || digit > 9 || __builtin_mul_overflow(value, 10, &value) ||
            __builtin_add_overflow(value, is_negative ? -digit : digit, &value))
            return false;
    }
    *out = value;
    return true;
}

bool kw_arg_uint(struct kw_arg arg, uint64_t max, uint64_t *out) {
    uint64_t sum = 0;
    if (!arg.data || arg.len == 0 || arg.len > 20) return false;
    for (size_t i = 0; i < arg.len; i++) {
        unsigned digit = (unsigned)(unsigned char)arg.data[i] - '0';
        if (digit > 9 || __builtin_mul_overflow(sum, 10, &sum) || __builtin_add_overflow(sum, digit, &sum))
            return false;
    }
    *out = sum;
    return sum <= max;
}

struct kw_arg kw_arg_cut(struct kw_arg *rest, char separator) {
    if (rest->len == 0) return *rest;
    const char *end = memchr(rest->data, separator, rest->len);
    struct kw_arg part = {rest->data, end ? (size_t)(end - rest->data) : rest->len};
    size_t used = part.len + (end != NULL);
    *rest = (struct kw_arg){rest->data + used, rest->len - used};
    return part;
}

int kw_hex_digit(char c) {
    if (c >= '0' && c <= '9') return c - '0';
    if (c >= 'a' && c <= 'f') return c - 'a' + 10;
    return c >= 'A' && c <= 'F' ? c - 'A' + 10 : -1;
}

/*
 * Decodes the escape sequence that follows a backslash inside double quotes, as Redis's sdssplitargs does. `len` is the
 * number of bytes at `at`, at least 1. Returns how many of them it has consumed.
 */
static size_t unescape(const char *at, size_t len, char *out) {
    static const char letters[] = "nrtba", controls[] = "\n\r\t\b\a";
    if (len >= 3 && at[0] == 'x' && kw_hex_digit(at[1]) >= 0 && kw_hex_digit(at[2]) >= 0) {
        *out = (char)(kw_hex_digit(at[1]) * 16 + kw_hex_digit(at[2]));
        return 3;
    }
    const char *letter = memchr(letters, at[0], sizeof(letters) - 1);
    *out = *(letter ? &controls[letter - letters] : at);
    return 1;
}

static bool is_end(const char *at, const char *end, unsigned flags) {
    return at == end || (*at == '\0' && flags & KW_UNQUOTE_NUL_ENDS);
}

bool kw_unquote(const char **at, const char *end, unsigned flags, char **out) {
    char quote = 0;
    while (!is_end(*at, end, flags)) {
        char c = *(*at)++;
        if (quote == '"' && c == '\\' && *at < end) {
            *at += unescape(*at, (size_t)(end - *at), (*out)++);
        } else if (quote == '\'' && c == '\\' && *at < end && **at == '\'') {
            *(*out)++ = *(*at)++;
        } else if (quote && c == quote) {
            if (!(flags & KW_UNQUOTE_ADJACENT)) return is_end(*at, end, flags) || isspace((unsigned char)**at);
            quote = 0;
        } else if (!quote && (c == ' ' || c == '\t' || c == '\n' || c == '\r')) {
            break;
        } else if (!quote && (c == '"' || c == '\'')) {
            quote = c;
        } else {
            *(*out)++ = c;
        }
    }
    return quote == 0;
}

void kw_args_add(struct kw_args *args, const struct kw_arg *argv, size_t count) {
    if (args->argc + count > args->cap) {
        args->cap = 2 * args->cap + count;
        args->argv = kw_realloc(args->argv, args->cap * sizeof(*args->argv));
    }
    for (size_t i = 0; i < count; i++)
        args->argv[args->argc++] = (struct kw_arg){kw_strndup(argv[i].data, argv[i].len), argv[i].len};
}

void kw_args_add_text(struct kw_args *args, const char *text) {
    kw_args_add(args, &(struct kw_arg){text, strlen(text)}, 1);
}

bool kw_args_contain(const struct kw_args *args, struct kw_arg arg) {
    for (size_t i = 0; i < args->argc; i++) {
        if (kw_arg_same(args->argv[i], arg)) return true;
    }
    return false;
}

void kw_args_deinit(struct kw_args *args) {
    for (size_t i = 0; i < args->argc; i++) kw_free((void *)args->argv[i].data);
    kw_free(args->argv);
    *args = (struct kw_args){0};
}

/* ---- records, which are short, so each lookup scans them ---- */

void kw_record_put(struct kw_args *record, const char *field, struct kw_arg value) {
    kw_args_add_text(record, field);
    kw_args_add(record, &value, 1);
}

void kw_record_put_flag(struct kw_args *record, const char *field, bool on) {
    if (on) kw_record_put(record, field, kw_arg_of(""));
}

void kw_record_put_text(struct kw_args *record, const char *field, const char *text) {
    if (text) kw_record_put(record, field, kw_arg_of(text));
}

void kw_record_put_number(struct kw_args *record, const char *field, unsigned long long number) {
    char text[24];
    snprintf(text, sizeof(text), "%llu", number);
    kw_record_put_text(record, field, text);
}

void kw_record_put_bytes(struct kw_args *record, const char *field, struct kw_str *bytes) {
    if (bytes->len) kw_record_put(record, field, (struct kw_arg){bytes->data, bytes->len});
    kw_str_deinit(bytes);
}

const struct kw_arg *kw_record_next(struct kw_record *rest, const char *field) {
    while (rest->end - rest->at >= 2) {
        rest->at += 2;
        if (kw_arg_equals(rest->at[-2], field)) return &rest->at[-1];
    }
    return NULL;
}

const struct kw_arg *kw_record_find(struct kw_record record, const char *field) {
    return kw_record_next(&record, field);
}

uint64_t kw_record_number(struct kw_record record, const char *field) {
    const struct kw_arg *value = kw_record_find(record, field);
    uint64_t number;
    return value && kw_arg_uint(*value, UINT64_MAX, &number) ? number : 0;
}
