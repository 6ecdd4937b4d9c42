/*
 * Parses, stores and formats a single value. A struct kw_config_value owns its text; after a swap into the settings, it
 * owns the previous text. Error messages match Redis's, because clients may depend on them.
 */
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/duration.h"
#include "base/error.h"
#include "base/secret.h"

bool kw_config_is_text(const struct kw_config_row *row) {
    return row->type == KW_CONFIG_STRING || row->type == KW_CONFIG_SECRET || row->type == KW_CONFIG_LIST ||
           row->type == KW_CONFIG_TABLE;
}

bool kw_config_is_secret(const struct kw_config_row *row) {
    return row->type == KW_CONFIG_SECRET || (row->flags & KW_CONFIG_MASKED);
}

void kw_config_range(const struct kw_config_row *row, long long *min, long long *max) {
    *min = row->min;
    *max = row->min == 0 && row->max == 0 ? LLONG_MAX : row->max;
}

/* ---- numbers and names ---- */

/* `token` must be NUL-terminated. Like Redis, this rejects 007 unless the directive is octal. */
static bool parse_int(const struct kw_config_row *row, const struct kw_arg *token, long long *value) {
    if (!(row->flags & KW_CONFIG_OCTAL)) return kw_arg_int(token, value);
    const char *digits = token->data + (token->data[0] == '-');
    errno = 0;
    *value = strtoll(token->data, NULL, 8);
    return errno == 0 && digits[0] && !digits[strspn(digits, "01234567")];
}

static const struct {
    const char *suffix;
    long long factor;
} byte_units[] = {
    {"", 1},        {"b", 1},          {"k", 1000},       {"kb", 1LL << 10},
    {"m", 1000000}, {"mb", 1LL << 20}, {"g", 1000000000}, {"gb", 1LL << 30},
};

bool kw_config_parse_bytes(const char *text, size_t len, long long *value) {
    size_t digits = 0;
    long long sum = 0;
    for (; digits < len && text[digits] >= '0' && text[digits] <= '9'; digits++) {
        if (__builtin_mul_overflow(sum, 10, &sum)) return false;
        if (__builtin_add_overflow(sum, text[digits] - '0', &sum)) return false;
    }
    if (digits == 0) return false;
    for (size_t i = 0; i < KW_ARRAY_LEN(byte_units); i++) {
        const char *suffix = byte_units[i].suffix;
        if (strlen(suffix) != len - digits || strncasecmp(text + digits, suffix, len - digits) != 0) continue;
        return !__builtin_mul_overflow(sum, byte_units[i].factor, value);
    }
    return false;
}

void kw_config_format_bytes(long long value, char *buf, size_t size) {
    for (size_t i = KW_ARRAY_LEN(byte_units); i-- > 0;) {
        if (byte_units[i].suffix[0] == '\0' || byte_units[i].suffix[1] == '\0') continue; /* powers of two only */
        if (value < byte_units[i].factor || value % byte_units[i].factor != 0) continue;
        snprintf(buf, size, "%lld%s", value / byte_units[i].factor, byte_units[i].suffix);
        return;
    }
    snprintf(buf, size, "%lld", value);
}

int kw_config_name_index(const char *const *names, const char *text, size_t len) {
    for (int i = 0; names[i]; i++) {
        if (strlen(names[i]) == len && strncasecmp(names[i], text, len) == 0) return i;
    }
    return -1;
}

void kw_config_names_join(const char *const *names, const char *separator, char *buf, size_t size) {
    size_t used = 0;
    buf[0] = '\0';
    for (int i = 0; names[i] && used < size; i++) {
        int n = snprintf(buf + used, size - used, "%s%s", i ? separator : "", names[i]);
        used += (size_t)n;
    }
}

/* ---- the field in the settings ---- */

size_t kw_config_field_size(const struct kw_config_row *row) {
    switch (row->type) {
    case KW_CONFIG_BOOL: return sizeof(bool);
    case KW_CONFIG_ENUM: return sizeof(int);
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: return sizeof(long long);
    default: return sizeof(char *);
    }
}

static void *field(const struct kw_config *cfg, const struct kw_config_row *row) {
    return (char *)cfg->settings + row->offset;
}

struct kw_config_value kw_config_value_peek(const struct kw_config *cfg, const struct kw_config_row *row) {
    struct kw_config_value value = {0};
    const void *at = field(cfg, row);
    switch (row->type) {
    case KW_CONFIG_BOOL: value.number = *(const bool *)at; break;
    case KW_CONFIG_ENUM: value.number = *(const int *)at; break;
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: value.number = *(const long long *)at; break;
    case KW_CONFIG_STRING:
    case KW_CONFIG_SECRET:
    case KW_CONFIG_LIST:
    case KW_CONFIG_TABLE: value.text = *(char *const *)at; break;
    }
    return value;
}

void kw_config_value_swap(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_value *value) {
    struct kw_config_value old = kw_config_value_peek(cfg, row);
    void *at = field(cfg, row);
    switch (row->type) {
    case KW_CONFIG_BOOL: *(bool *)at = value->number != 0; break;
    case KW_CONFIG_ENUM: *(int *)at = (int)value->number; break;
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: *(long long *)at = value->number; break;
    case KW_CONFIG_STRING:
    case KW_CONFIG_SECRET:
    case KW_CONFIG_LIST:
    case KW_CONFIG_TABLE: *(char **)at = value->text; break;
    }
    *value = old;
}

void kw_config_value_deinit(const struct kw_config_row *row, struct kw_config_value *value) {
    if (value->text && kw_config_is_secret(row)) explicit_bzero(value->text, strlen(value->text));
    kw_free(value->text);
    value->text = NULL;
}

bool kw_config_value_equal(const struct kw_config_row *row, const struct kw_config_value *a,
                           const struct kw_config_value *b) {
    if (!kw_config_is_text(row)) return a->number == b->number;
    return strcmp(a->text, b->text) == 0;
}

/* ---- parsing ---- */

static int parse_number(const struct kw_config_row *row, const struct kw_arg *token, long long *number, char *why,
                        size_t why_size) {
    long long min, max;
    kw_config_range(row, &min, &max);
    int base = row->flags & KW_CONFIG_OCTAL ? 8 : 10;
    if (row->type == KW_CONFIG_BYTES) {
        if (!kw_config_parse_bytes(token->data, token->len, number))
            return kw_error_explain(KW_EINVALID, why, why_size,
                                    "argument must be a memory value (such as 100, 64kb, 1gb)");
    } else if (kw_duration_unit(row->unit) && !parse_int(row, token, number)) {
        int rc = kw_duration_parse(token->data, token->len, kw_duration_unit(row->unit), number);
        if (rc == KW_ERANGE)
            return kw_error_explain(KW_EINVALID, why, why_size, "argument must be a whole number of %s", row->unit);
        if (rc)
            return kw_error_explain(
                KW_EINVALID, why, why_size,
                "argument couldn't be parsed into an integer (%lld to %lld) of %s, or a duration such as 5s", min, max,
                row->unit);
    } else if (!parse_int(row, token, number)) {
        return kw_error_explain(KW_EINVALID, why, why_size,
                                base == 8 ? "argument couldn't be parsed as an octal number (%llo to %llo)"
                                          : "argument couldn't be parsed into an integer (%lld to %lld)",
                                min, max);
    }
    if (*number >= min && *number <= max) return 0;
    return kw_error_explain(KW_ERANGE, why, why_size,
                            base == 8 ? "argument must be between %llo and %llo inclusive%s%s"
                                      : "argument must be between %lld and %lld inclusive%s%s",
                            min, max, row->unit ? ", " : "", row->unit ? row->unit : "");
}

static int parse_name(const struct kw_config_row *row, const struct kw_arg *token, long long *number, char *why,
                      size_t why_size) {
    *number = kw_config_name_index(row->names, token->data, token->len);
    if (*number >= 0) return 0;
    char names[256];
    kw_config_names_join(row->names, ", ", names, sizeof(names));
    return kw_error_explain(KW_EINVALID, why, why_size, "argument(s) must be one of the following: %s", names);
}

static int parse_bool(const struct kw_arg *token, long long *number, char *why, size_t why_size) {
    *number = strcasecmp(token->data, "yes") == 0;
    if (*number || strcasecmp(token->data, "no") == 0) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "argument must be 'yes' or 'no'");
}

static int parse_scalar(const struct kw_config_row *row, const struct kw_arg *token, struct kw_config_value *value,
                        char *why, size_t why_size) {
    switch (row->type) {
    case KW_CONFIG_BOOL: return parse_bool(token, &value->number, why, why_size);
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: return parse_number(row, token, &value->number, why, why_size);
    case KW_CONFIG_ENUM: return parse_name(row, token, &value->number, why, why_size);
    default: break;
    }
    value->text = kw_strndup_try(token->data, token->len);
    return value->text ? 0 : KW_ENOMEM;
}

/* Checks the constraints common to all types: a bounded length and no NUL bytes. */
static int check_tokens(const struct kw_arg *tokens, size_t count, char *why, size_t why_size) {
    size_t total = 0;
    for (size_t i = 0; i < count; i++) {
        if (memchr(tokens[i].data, '\0', tokens[i].len))
            return kw_error_explain(KW_EINVALID, why, why_size, "argument must not contain a NUL byte");
        total += tokens[i].len + 1;
    }
    if (total <= KW_CONFIG_VALUE_MAX) return 0;
    return kw_error_explain(KW_ELIMIT, why, why_size, "argument is longer than %zu bytes", KW_CONFIG_VALUE_MAX);
}

static int check_arity(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, char *why,
                       size_t why_size) {
    bool one = row->type != KW_CONFIG_LIST && row->type != KW_CONFIG_TABLE;
    if (count == 1 || (count > 1 && !one)) return 0;
    if (count == 0)
        return kw_error_explain(KW_EINVALID, why, why_size, "wrong number of arguments: a value is required");
    bool comment = tokens[1].len > 0 && tokens[1].data[0] == '#';
    return kw_error_explain(KW_EINVALID, why, why_size, "wrong number of arguments: expected 1, got %zu%s", count,
                            comment ? " (put comments on their own line)"
                                    : (row->type == KW_CONFIG_STRING ? " (quote values that contain spaces)" : ""));
}

int kw_config_value_parse(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, const char *base,
                          bool hooks, struct kw_config_value *value, char *why, size_t why_size) {
    *value = (struct kw_config_value){0};
    snprintf(why, why_size, "%s", kw_error_text(KW_ENOMEM)); /* every other failure overwrites this text */
    int rc = check_arity(row, tokens, count, why, why_size);
    if (rc == 0) rc = check_tokens(tokens, count, why, why_size);
    if (rc) return rc;
    if (row->type == KW_CONFIG_LIST) {
        return kw_config_list_parse(row, tokens, count, hooks, &value->text, why, why_size);
    }
    if (row->type == KW_CONFIG_TABLE) {
        return kw_config_table_parse(row, tokens, count, base, hooks, &value->text, why, why_size);
    }
    if (kw_config_is_secret(row) && strcmp(tokens[0].data, KW_SECRET_REDACTED) == 0)
        return kw_error_explain(KW_EINVALID, why, why_size,
                                "%s is the placeholder that CONFIG GET shows for a secret: use the actual secret",
                                KW_SECRET_REDACTED);
    rc = parse_scalar(row, &tokens[0], value, why, why_size);
    if (rc == 0 && hooks && row->validate) {
        rc = row->validate(tokens[0].data, why, why_size);
        if (rc) kw_config_value_deinit(row, value);
    }
    return rc;
}

/* Parses a table from text with one entry per line, or several if the shape fixes their width. */
static int parse_table_text(const struct kw_config_row *row, const char *text, size_t len, const char *base, bool hooks,
                            struct kw_config_value *value, char *why, size_t why_size) {
    bool any = false;
    for (struct kw_arg rest = {text, len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        struct kw_config_tokens tokens;
        struct kw_config_value merged = {0};
        int rc = kw_config_tokens_split(&tokens, line.data, line.len);
        if (rc == KW_EINVALID) snprintf(why, why_size, "unbalanced quotes");
        if (rc == 0 && tokens.count > 0) {
            rc = kw_config_value_parse(row, tokens.items, tokens.count, any ? value->text : base, hooks, &merged, why,
                                       why_size);
            if (rc == 0) {
                kw_config_value_deinit(row, value);
                *value = merged;
                any = true;
            }
        }
        kw_config_tokens_deinit(&tokens);
        if (rc) {
            kw_config_value_deinit(row, value);
            return rc;
        }
    }
    if (any) return 0;
    struct kw_arg empty = {"", 0};
    return kw_config_value_parse(row, &empty, 1, base, hooks, value, why, why_size);
}

int kw_config_value_parse_text(const struct kw_config_row *row, const char *text, size_t len, const char *base,
                               bool hooks, struct kw_config_value *value, char *why, size_t why_size) {
    *value = (struct kw_config_value){0};
    snprintf(why, why_size, "%s", kw_error_text(KW_ENOMEM));
    if (memchr(text, '\0', len))
        return kw_error_explain(KW_EINVALID, why, why_size, "argument must not contain a NUL byte");
    if (row->type == KW_CONFIG_TABLE) return parse_table_text(row, text, len, base, hooks, value, why, why_size);
    char *copy = kw_strndup_try(text, len); /* a command's arguments are not NUL-terminated */
    if (!copy) return KW_ENOMEM;
    struct kw_arg token = {copy, len};
    int rc = kw_config_value_parse(row, &token, 1, base, hooks, value, why, why_size);
    explicit_bzero(copy, len);
    kw_free(copy);
    return rc;
}

/* ---- formatting ---- */

char *kw_config_value_format(const struct kw_config_row *row, const struct kw_config_value *value) {
    char number[32];
    snprintf(number, sizeof(number), row->flags & KW_CONFIG_OCTAL ? "%llo" : "%lld", value->number);
    const char *shown = kw_config_is_text(row) ? value->text : number;
    if (row->type == KW_CONFIG_BOOL) shown = value->number ? "yes" : "no";
    if (row->type == KW_CONFIG_ENUM) shown = row->names[value->number];
    char *text = kw_strndup_try(shown, strlen(shown));
    if (text && row->type == KW_CONFIG_TABLE && kw_config_table_keyed(row)) {
        for (char *c = text; *c; c++) { /* Redis prints client-output-buffer-limit on one line */
            if (*c == '\n') *c = ' ';
        }
    }
    return text;
}
