/* The syntax of values: tokens and their quoting, lists, table entries and sizes. */
#include <ctype.h>
#include <stdckdint.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/config/internal.h"
#include "base/error.h"
#include "base/utf8.h"

static bool needs_quotes(struct kw_arg token) {
    for (size_t i = 0; i < token.len; i++) {
        unsigned char c = (unsigned char)token.data[i];
        if (c <= ' ' || c == 0x7f || c == '"' || c == '\'') return true;
    }
    return token.len == 0 || !kw_utf8_is_text(token);
}

void kw_config_syntax_append_token(struct kw_str *out, struct kw_arg token) {
    static const char escaped[] = "\n\r\t\b\a\"\\", letters[] = "nrtba\"\\";
    if (!needs_quotes(token)) {
        kw_str_append(out, token.data, token.len);
        return;
    }
    bool is_binary = !kw_utf8_is_text(token); /* the file must stay readable as text */
    kw_str_append_text(out, "\"");
    for (size_t i = 0; i < token.len; i++) {
        unsigned char c = (unsigned char)token.data[i];
        const char *at = c ? strchr(escaped, c) : NULL;
        if (at) {
            kw_str_printf(out, "\\%c", letters[at - escaped]);
        } else {
            kw_str_printf(out, c < ' ' || c == 0x7f || (is_binary && c > 0x7f) ? "\\x%02x" : "%c", c);
        }
    }
    kw_str_append_text(out, "\"");
}

struct kw_arg kw_config_syntax_skip_indent(struct kw_arg line) {
    while (line.len > 0 && line.data[0] != '\0' && strchr(" \t\r", line.data[0]))
        line = (struct kw_arg){line.data + 1, line.len - 1};
    return line;
}

bool kw_config_syntax_split_tokens(struct kw_args *tokens, struct kw_arg line) {
    char *token = kw_malloc(line.len);
    bool balanced = true;
    for (const char *at = line.data, *end = at + line.len; balanced;) {
        while (at < end && isspace((unsigned char)*at)) at++;
        if (at == end) break;
        char *out = token;
        balanced = kw_arg_unquote(&at, end, 0, &out);
        kw_args_add(tokens, &(struct kw_arg){token, (size_t)(out - token)}, 1);
    }
    explicit_bzero(token, line.len);
    kw_free(token);
    return balanced;
}

void kw_config_syntax_free_tokens(struct kw_args *tokens) {
    for (size_t i = 0; i < tokens->argc; i++) explicit_bzero((char *)tokens->argv[i].data, tokens->argv[i].len);
    kw_args_deinit(tokens);
}

const char *kw_config_syntax_next_item(const char **cursor, size_t *len) {
    static const char separators[] = ", \t\n\r";
    const char *start = *cursor + strspn(*cursor, separators);
    *len = strcspn(start, separators);
    *cursor = start + *len;
    return *len > 0 ? start : NULL;
}

int kw_config_syntax_each_entry(const char *value, int (*entry)(void *ctx, const struct kw_arg *fields, size_t count),
                                void *ctx) {
    int rc = 0;
    for (struct kw_arg rest = kw_arg_of(value); rc == 0 && rest.len > 0;) {
        struct kw_args fields = {0};
        bool balanced = kw_config_syntax_split_tokens(&fields, kw_arg_cut(&rest, '\n'));
        rc = balanced ? entry(ctx, fields.argv, fields.argc) : KW_EINVALID;
        kw_config_syntax_free_tokens(&fields);
    }
    return rc;
}

static const struct {
    const char *suffix;
    long long factor;
} byte_units[] = {
    {"", 1},        {"b", 1},          {"k", 1000},       {"kb", 1LL << 10},
    {"m", 1000000}, {"mb", 1LL << 20}, {"g", 1000000000}, {"gb", 1LL << 30},
};

bool kw_config_syntax_parse_bytes(const char *text, size_t len, long long *value) {
    size_t digits = 0;
    long long sum = 0;
    for (; digits < len && isdigit((unsigned char)text[digits]); digits++) {
        if (ckd_mul(&sum, sum, 10) || ckd_add(&sum, sum, text[digits] - '0')) return false;
    }
    for (size_t i = 0; digits > 0 && i < KW_ARRAY_LEN(byte_units); i++) {
        if (kw_arg_is(&(struct kw_arg){text + digits, len - digits}, byte_units[i].suffix))
            return !ckd_mul(value, sum, byte_units[i].factor);
    }
    return false;
}

const char *kw_config_syntax_format_bytes(long long value, char buf[KW_CONFIG_NUMBER_SIZE]) {
    static const char *const suffixes[] = {"", "kb", "mb", "gb"};
    size_t power = 0;
    for (; power + 1 < KW_ARRAY_LEN(suffixes) && value > 0 && value % 1024 == 0; power++) value /= 1024;
    snprintf(buf, KW_CONFIG_NUMBER_SIZE, "%lld%s", value, suffixes[power]);
    return buf;
}
