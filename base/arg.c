/* Compares, parses and unquotes command arguments. */
#include "base/arg.h"

#include <ctype.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <strings.h>

long long kw_arg_signed_digits(const char *at, const char *end) {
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
        if (digit < 0 || digit > 9 || ckd_mul(&value, value, 10) ||
            ckd_add(&value, value, is_negative ? -digit : digit))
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
        if (digit > 9 || ckd_mul(&sum, sum, 10) || ckd_add(&sum, sum, digit)) return false;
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

int kw_arg_hex_digit(char c) {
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
    if (len >= 3 && at[0] == 'x' && kw_arg_hex_digit(at[1]) >= 0 && kw_arg_hex_digit(at[2]) >= 0) {
        *out = (char)(kw_arg_hex_digit(at[1]) * 16 + kw_arg_hex_digit(at[2]));
        return 3;
    }
    const char *letter = memchr(letters, at[0], sizeof(letters) - 1);
    *out = *(letter ? &controls[letter - letters] : at);
    return 1;
}

static bool is_end(const char *at, const char *end, unsigned flags) {
    return at == end || (*at == '\0' && flags & KW_UNQUOTE_NUL_ENDS);
}

bool kw_arg_unquote(const char **at, const char *end, unsigned flags, char **out) {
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

bool kw_arg_has_whitespace(const char *text, size_t len) {
    for (size_t i = 0; i < len; i++) {
        if (text[i] == '\0' || isspace((unsigned char)text[i])) return true;
    }
    return false;
}
