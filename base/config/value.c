/*
 * Parses and formats a single value. Error messages match Redis's, because clients may depend on them.
 *
 * A list or a table is one string in canonical form, so equal values compare equal. A list joins its items with spaces.
 * A table has one entry per line, with space-separated fields that are quoted where needed and numbers without units.
 */
#include <errno.h>
#include <limits.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/config/internal.h"
#include "base/duration.h"
#include "base/error.h"
#include "base/secret.h"

bool kw_config_value_is_secret(const struct kw_config_row *row) {
    return row->type == KW_CONFIG_SECRET || (row->flags & KW_CONFIG_MASKED);
}

bool kw_config_value_is_keyed(const struct kw_config_row *row) {
    return row->shape && row->shape[0] == 'e';
}

long long kw_config_value_max(const struct kw_config_row *row) {
    return row->min == 0 && row->max == 0 ? LLONG_MAX : row->max;
}

void kw_config_value_deinit(struct kw_config_value *value) {
    if (value->text) explicit_bzero(value->text, strlen(value->text));
    kw_free(value->text);
    value->text = NULL;
}

bool kw_config_value_equal(struct kw_config_value a, struct kw_config_value b) {
    return a.text && b.text ? strcmp(a.text, b.text) == 0 : a.number == b.number;
}

const char *kw_config_value_format(const struct kw_config_row *row, struct kw_config_value value,
                                   char buf[KW_CONFIG_NUMBER_SIZE]) {
    if (value.text) return value.text;
    if (row->type == KW_CONFIG_BOOL) return value.number ? "yes" : "no";
    if (row->type == KW_CONFIG_ENUM) return row->names[value.number];
    snprintf(buf, KW_CONFIG_NUMBER_SIZE, row->flags & KW_CONFIG_OCTAL ? "%llo" : "%lld", value.number);
    return buf;
}

/* Records the reason for an error, and evaluates to `code`. */
#define REJECT(p, code, ...) kw_error_explain(code, (p)->why, sizeof((p)->why), __VA_ARGS__)

static int validate(struct kw_config_parser *p, const char *text) {
    return p->validates && p->row->validate ? p->row->validate(text, p->why, sizeof(p->why)) : 0;
}

/* ---- scalars ---- */

/* `token` must be NUL-terminated. Like Redis, this rejects 007 unless the directive is octal. */
static bool parse_int(const struct kw_config_row *row, const struct kw_arg *token, long long *value) {
    if (!(row->flags & KW_CONFIG_OCTAL)) return kw_arg_int(token, value);
    const char *digits = token->data + (token->data[0] == '-');
    errno = 0;
    *value = strtoll(token->data, NULL, 8);
    return errno == 0 && digits[0] && !digits[strspn(digits, "01234567")];
}

static int parse_number(struct kw_config_parser *p, const struct kw_arg *token) {
    const struct kw_config_row *row = p->row;
    long long *number = &p->value.number, min = row->min, max = kw_config_value_max(row);
    bool octal = row->flags & KW_CONFIG_OCTAL;
    if (row->type == KW_CONFIG_BYTES) {
        if (!kw_config_syntax_parse_bytes(token->data, token->len, number))
            return REJECT(p, KW_EINVALID, "argument must be a memory value (such as 100, 64kb, 1gb)");
    } else if (kw_duration_unit(row->unit) && !parse_int(row, token, number)) {
        int rc = kw_duration_parse(token->data, token->len, kw_duration_unit(row->unit), number);
        if (rc == KW_ERANGE) return REJECT(p, KW_EINVALID, "argument must be a whole number of %s", row->unit);
        if (rc)
            return REJECT(p, KW_EINVALID,
                          "argument couldn't be parsed into an integer (%lld to %lld) of %s, or a duration such as 5s",
                          min, max, row->unit);
    } else if (!parse_int(row, token, number)) {
        return REJECT(p, KW_EINVALID,
                      octal ? "argument couldn't be parsed as an octal number (%llo to %llo)"
                            : "argument couldn't be parsed into an integer (%lld to %lld)",
                      min, max);
    }
    if (*number >= min && *number <= max) return 0;
    return REJECT(p, KW_ERANGE,
                  octal ? "argument must be between %llo and %llo inclusive%s%s"
                        : "argument must be between %lld and %lld inclusive%s%s",
                  min, max, row->unit ? ", " : "", row->unit ? row->unit : "");
}

/* Returns the index of one of the row's names, or -1. */
static int find_name(const struct kw_config_row *row, struct kw_arg name) {
    for (int i = 0; row->names[i]; i++) {
        if (kw_arg_is(&name, row->names[i])) return i;
    }
    return -1;
}

void kw_config_value_append_names(struct kw_str *out, const struct kw_config_row *row, const char *separator) {
    for (int i = 0; row->names[i]; i++) kw_str_printf(out, "%s%s", i ? separator : "", row->names[i]);
}

static int reject_name(struct kw_config_parser *p, const char *subject) {
    struct kw_str names = {0};
    kw_config_value_append_names(&names, p->row, ", ");
    int rc = REJECT(p, KW_EINVALID, "%s must be one of the following: %s", subject, names.data);
    kw_str_deinit(&names);
    return rc;
}

static int parse_scalar(struct kw_config_parser *p, const struct kw_arg *token) {
    if (kw_config_value_is_secret(p->row) && kw_arg_equals(*token, KW_SECRET_REDACTED))
        return REJECT(p, KW_EINVALID, "%s is the placeholder that CONFIG GET shows for a secret: use the actual secret",
                      KW_SECRET_REDACTED);
    switch (p->row->type) {
    case KW_CONFIG_BOOL:
        p->value.number = kw_arg_is(token, "yes");
        return p->value.number || kw_arg_is(token, "no") ? 0 : REJECT(p, KW_EINVALID, "argument must be 'yes' or 'no'");
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: return parse_number(p, token);
    case KW_CONFIG_ENUM:
        p->value.number = find_name(p->row, *token);
        return p->value.number >= 0 ? 0 : reject_name(p, "argument(s)");
    default: p->value.text = kw_strdup(token->data); return 0;
    }
}

/* ---- lists and tables ---- */

/* As in Redis, a comment cannot follow a value. Taking its words for more values would go unnoticed. */
static int reject_comment(struct kw_config_parser *p) {
    return REJECT(p, KW_EINVALID, "a comment cannot follow a value (put comments on their own line)");
}

static int parse_list(struct kw_config_parser *p, const struct kw_arg *tokens, size_t count) {
    KW_ASSERT(p->row->type == KW_CONFIG_LIST);
    struct kw_str list = {0};
    int rc = 0;
    for (size_t i = 0, len; i < count; i++) {
        for (const char *cursor = tokens[i].data, *item;
             rc == 0 && (item = kw_config_syntax_next_item(&cursor, &len));) {
            kw_str_printf(&list, "%s%.*s", list.len ? " " : "", (int)len, item);
            rc = item[0] == '#' ? reject_comment(p) : validate(p, list.data + list.len - len);
        }
    }
    p->value.text = list.data ? list.data : kw_strdup("");
    return rc;
}

/* Returns an entry's key (its first field), including quotes. Canonical keys can be compared bytewise. */
static struct kw_arg key_of(struct kw_arg entry) {
    size_t i = 0;
    if (entry.len > 0 && entry.data[0] == '"') {
        for (i = 1; i < entry.len && entry.data[i] != '"'; i++) {
            if (entry.data[i] == '\\') i++;
        }
    }
    while (i < entry.len && entry.data[i] != ' ') i++;
    return (struct kw_arg){entry.data, i < entry.len ? i : entry.len};
}

struct kw_arg kw_config_value_find_entry(const char *table, struct kw_arg entry) {
    for (struct kw_arg rest = kw_arg_of(table ? table : ""); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (kw_arg_same(key_of(line), key_of(entry))) return line;
    }
    return (struct kw_arg){0};
}

static void append_line(struct kw_str *table, struct kw_arg line, size_t *entries) {
    if ((*entries)++ > 0) kw_str_append_text(table, "\n");
    kw_str_append(table, line.data, line.len);
}

/* Replaces the entry with the same key, or adds the new one. A keyed table is sorted by the order of its names. */
static int merge(struct kw_config_parser *p, struct kw_arg entry) {
    const struct kw_config_row *row = p->row;
    struct kw_str table = {0};
    size_t entries = 0;
    bool placed = false;
    if (row->flags & KW_CONFIG_UNIQUE && kw_config_value_find_entry(p->value.text, entry).data)
        return REJECT(p, KW_EINVALID, "Duplicate %s found: it can be defined only once", row->name);
    for (struct kw_arg rest = kw_arg_of(p->value.text); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        bool replaces = kw_arg_same(key_of(line), key_of(entry));
        bool precedes = kw_config_value_is_keyed(row) && find_name(row, key_of(entry)) < find_name(row, key_of(line));
        if (!placed && (replaces || precedes)) {
            append_line(&table, entry, &entries);
            placed = true;
        }
        if (!replaces) append_line(&table, line, &entries);
    }
    if (!placed) append_line(&table, entry, &entries);
    kw_config_value_deinit(&p->value);
    p->value.text = table.data;
    if (entries <= KW_CONFIG_TABLE_ENTRIES_MAX) return 0;
    return REJECT(p, KW_ELIMIT, "more than %d entries", KW_CONFIG_TABLE_ENTRIES_MAX);
}

/* Appends one field in the canonical form for its shape letter. */
static int append_field(struct kw_config_parser *p, char letter, struct kw_arg field, struct kw_str *entry) {
    char quoted[48];
    long long value;
    snprintf(quoted, sizeof(quoted), "'%.40s'", field.data);
    switch (letter) {
    case 'e':
        value = find_name(p->row, field);
        if (value < 0) return reject_name(p, quoted);
        kw_config_syntax_append_token(entry, kw_arg_of(p->row->names[value]));
        return 0;
    case 'b':
        if (kw_config_syntax_parse_bytes(field.data, field.len, &value)) break;
        return REJECT(p, KW_EINVALID, "%s must be a memory value (such as 100, 64kb, 1gb)", quoted);
    case 'd':
    case 'i':
        if (kw_arg_int(&field, &value) && value >= 0) break;
        if (letter == 'd' && kw_duration_parse(field.data, field.len, KW_SECOND, &value) == 0) break;
        return REJECT(p, KW_EINVALID, "%s must be a non-negative integer", quoted);
    default: kw_config_syntax_append_token(entry, field); return 0;
    }
    kw_str_printf(entry, "%lld", value);
    return 0;
}

static int add_entry(struct kw_config_parser *p, const struct kw_arg *fields, size_t count) {
    struct kw_str entry = {0};
    int rc = 0;
    for (size_t i = 0; i < count && rc == 0; i++) {
        if (i > 0) kw_str_append_text(&entry, " ");
        rc = append_field(p, p->row->shape ? p->row->shape[i] : 's', fields[i], &entry);
    }
    if (rc == 0) rc = validate(p, entry.data);
    if (rc == 0) rc = merge(p, (struct kw_arg){entry.data, entry.len});
    kw_str_deinit(&entry);
    return rc;
}

/* Adds the entry of one line, or several if the shape fixes their width, to those of the earlier lines. */
static int parse_table(struct kw_config_parser *p, const struct kw_arg *tokens, size_t count) {
    KW_ASSERT(p->row->type == KW_CONFIG_TABLE && count > 0);
    if (!p->value.text) p->value.text = kw_strdup(p->base ? p->base : "");
    if (count == 1 && tokens[0].len == 0 && !kw_config_value_is_keyed(p->row)) {
        explicit_bzero(p->value.text, strlen(p->value.text)); /* a lone "" clears the table */
        return 0;
    }
    for (size_t i = 0; i < count; i++) /* a pattern or a password's hash may start with # */
        if (kw_arg_equals(tokens[i], "#")) return reject_comment(p);
    size_t width = p->row->shape ? strlen(p->row->shape) : count;
    if (count % width != 0)
        return REJECT(p, KW_EINVALID, "wrong number of arguments: expected %zu per entry, got %zu", width, count);
    int rc = 0;
    for (size_t i = 0; i < count && rc == 0; i += width) rc = add_entry(p, tokens + i, width);
    return rc;
}

/* ---- any type ---- */

/* Checks the number of tokens, that they have no NUL bytes, and that their total length is at most `len_max`. */
static int check_tokens(struct kw_config_parser *p, const struct kw_arg *tokens, size_t count, size_t len_max) {
    if (count == 0) return REJECT(p, KW_EINVALID, "wrong number of arguments: a value is required");
    if (count > 1 && p->row->type != KW_CONFIG_LIST && p->row->type != KW_CONFIG_TABLE) {
        const char *hint = p->row->type == KW_CONFIG_STRING ? " (quote values that contain spaces)" : "";
        if (tokens[1].data[0] == '#') hint = " (put comments on their own line)";
        return REJECT(p, KW_EINVALID, "wrong number of arguments: expected 1, got %zu%s", count, hint);
    }
    size_t total = 0;
    for (size_t i = 0; i < count; i++) {
        if (memchr(tokens[i].data, '\0', tokens[i].len))
            return REJECT(p, KW_EINVALID, "argument must not contain a NUL byte");
        total += tokens[i].len + 1;
    }
    return total <= len_max ? 0 : REJECT(p, KW_ELIMIT, "argument is longer than %zu bytes", len_max);
}

int kw_config_value_parse(struct kw_config_parser *p, const struct kw_arg *tokens, size_t count) {
    int rc = check_tokens(p, tokens, count, KW_CONFIG_VALUE_MAX);
    if (rc) return rc;
    if (p->row->type == KW_CONFIG_LIST) {
        rc = parse_list(p, tokens, count);
    } else if (p->row->type == KW_CONFIG_TABLE) {
        rc = parse_table(p, tokens, count);
    } else {
        rc = parse_scalar(p, tokens);
        if (rc == 0) rc = validate(p, tokens[0].data);
    }
    if (rc) kw_config_value_deinit(&p->value);
    return rc;
}

static int parse_table_text(struct kw_config_parser *p, struct kw_arg rest) {
    int rc = check_tokens(p, &rest, 1, KW_CONFIG_FILE_MAX);
    while (rc == 0 && rest.len > 0) {
        struct kw_args tokens = {0};
        if (!kw_config_syntax_split_tokens(&tokens, kw_arg_cut(&rest, '\n')))
            rc = REJECT(p, KW_EINVALID, "unbalanced quotes");
        if (rc == 0 && tokens.argc > 0) rc = kw_config_value_parse(p, tokens.argv, tokens.argc);
        kw_config_syntax_free_tokens(&tokens);
    }
    if (rc) kw_config_value_deinit(&p->value);
    return rc || p->value.text ? rc : kw_config_value_parse(p, &(struct kw_arg){"", 0}, 1);
}

int kw_config_value_parse_text(struct kw_config_parser *p, struct kw_arg text) {
    if (p->row->type == KW_CONFIG_TABLE) return parse_table_text(p, text);
    int rc = check_tokens(p, &text, 1, KW_CONFIG_VALUE_MAX);
    if (rc) return rc;
    struct kw_args copy = {0}; /* a command's arguments are not NUL-terminated */
    kw_args_add(&copy, &text, 1);
    rc = kw_config_value_parse(p, copy.argv, 1);
    kw_config_syntax_free_tokens(&copy);
    return rc;
}
