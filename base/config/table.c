/*
 * List and table values. Each is stored as one string in canonical form, so equal values compare equal. A list joins
 * its items with spaces. A table has one entry per line, with space-separated fields that are quoted where needed and
 * numbers without units. The caller owns the returned strings.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/duration.h"
#include "base/error.h"

/* ---- lists ---- */

static bool is_separator(char c) {
    return c == ',' || c == ' ' || c == '\t' || c == '\n' || c == '\r';
}

const char *kw_config_list_next(const char **cursor, size_t *len) {
    const char *start = *cursor;
    while (*start && is_separator(*start)) start++;
    const char *end = start;
    while (*end && !is_separator(*end)) end++;
    *cursor = end;
    *len = (size_t)(end - start);
    return *len > 0 ? start : NULL;
}

static int append_token(const struct kw_config_row *row, struct kw_config_text *list, const char *token, size_t len,
                        bool hooks, char *why, size_t why_size) {
    if (list->len > 0) kw_config_text_append(list, " ", 1);
    size_t start = list->len;
    kw_config_text_append(list, token, len);
    if (list->failed) return KW_ENOMEM;
    return hooks && row->validate ? row->validate(list->data + start, why, why_size) : 0;
}

int kw_config_list_parse(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, bool hooks,
                         char **out, char *why, size_t why_size) {
    KW_ASSERT(row->type == KW_CONFIG_LIST);
    struct kw_config_text list = {0};
    for (size_t i = 0; i < count; i++) {
        const char *cursor = tokens[i].data, *token;
        size_t len;
        while ((token = kw_config_list_next(&cursor, &len))) {
            int rc = append_token(row, &list, token, len, hooks, why, why_size);
            if (rc) {
                kw_config_text_deinit(&list);
                return rc;
            }
        }
    }
    *out = kw_config_text_take(&list);
    return *out ? 0 : KW_ENOMEM;
}

/* ---- tables ---- */

bool kw_config_table_keyed(const struct kw_config_row *row) {
    return row->shape && row->shape[0] == 'e';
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

struct kw_arg kw_config_table_find(const char *table, struct kw_arg entry) {
    for (struct kw_arg rest = kw_arg_of(table ? table : ""); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (kw_arg_same(key_of(line), key_of(entry))) return line;
    }
    return (struct kw_arg){0};
}

static void append_line(struct kw_config_text *text, struct kw_arg line, size_t *entries) {
    if ((*entries)++ > 0) kw_config_text_append(text, "\n", 1);
    kw_config_text_append(text, line.data, line.len);
}

/* A keyed table is sorted by the order of its names. */
static bool key_precedes(const struct kw_config_row *row, struct kw_arg a, struct kw_arg b) {
    return kw_config_table_keyed(row) &&
           kw_config_name_index(row->names, a.data, a.len) < kw_config_name_index(row->names, b.data, b.len);
}

/* Replaces the entry with the same key, or inserts the new one in order. */
static int merge(const struct kw_config_row *row, const char *table, struct kw_arg entry, char **out, char *why,
                 size_t why_size) {
    struct kw_config_text text = {0};
    size_t entries = 0;
    bool placed = false;
    if (row->flags & KW_CONFIG_UNIQUE && kw_config_table_find(table, entry).data)
        return kw_error_explain(KW_EINVALID, why, why_size, "Duplicate %s found: it can be defined only once",
                                row->name);
    for (struct kw_arg rest = kw_arg_of(table); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        bool replaces = kw_arg_same(key_of(line), key_of(entry));
        if (!placed && (replaces || key_precedes(row, key_of(entry), key_of(line)))) {
            append_line(&text, entry, &entries);
            placed = true;
        }
        if (!replaces) append_line(&text, line, &entries);
    }
    if (!placed) append_line(&text, entry, &entries);
    if (entries > KW_CONFIG_TABLE_ENTRIES_MAX) {
        kw_config_text_deinit(&text);
        return kw_error_explain(KW_ELIMIT, why, why_size, "more than %d entries", KW_CONFIG_TABLE_ENTRIES_MAX);
    }
    *out = kw_config_text_take(&text);
    return *out ? 0 : KW_ENOMEM;
}

/* Appends one field in the canonical form for its shape letter. */
static int append_field(const struct kw_config_row *row, char letter, const struct kw_arg *field,
                        struct kw_config_text *entry, char *why, size_t why_size) {
    char number[32], names[200];
    long long value;
    bool ok = true;
    switch (letter) {
    case 'e':
        value = kw_config_name_index(row->names, field->data, field->len);
        if (value >= 0) {
            kw_config_text_token(entry, row->names[value], strlen(row->names[value]));
            return 0;
        }
        kw_config_names_join(row->names, ", ", names, sizeof(names));
        return kw_error_explain(KW_EINVALID, why, why_size, "'%.40s' must be one of the following: %s", field->data,
                                names);
    case 'b':
        ok = kw_config_parse_bytes(field->data, field->len, &value);
        if (!ok) snprintf(why, why_size, "'%.40s' must be a memory value (such as 100, 64kb, 1gb)", field->data);
        break;
    case 'd':
    case 'i':
        ok = (kw_arg_int(field, &value) && value >= 0) ||
             (letter == 'd' && kw_duration_parse(field->data, field->len, KW_SECOND, &value) == 0);
        if (!ok) snprintf(why, why_size, "'%.40s' must be a non-negative integer", field->data);
        break;
    default: kw_config_text_token(entry, field->data, field->len); return 0;
    }
    if (!ok) return KW_EINVALID;
    snprintf(number, sizeof(number), "%lld", value);
    kw_config_text_puts(entry, number);
    return 0;
}

static int build_entry(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, bool hooks,
                       char **out, char *why, size_t why_size) {
    struct kw_config_text entry = {0};
    int rc = 0;
    for (size_t i = 0; i < count && rc == 0; i++) {
        if (i > 0) kw_config_text_append(&entry, " ", 1);
        rc = append_field(row, row->shape ? row->shape[i] : 's', &tokens[i], &entry, why, why_size);
    }
    if (rc) {
        kw_config_text_deinit(&entry);
        return rc;
    }
    *out = kw_config_text_take(&entry);
    if (!*out) return KW_ENOMEM;
    rc = hooks && row->validate ? row->validate(*out, why, why_size) : 0;
    if (rc) kw_free(*out);
    return rc;
}

int kw_config_table_parse(const struct kw_config_row *row, const struct kw_arg *tokens, size_t count, const char *base,
                          bool hooks, char **out, char *why, size_t why_size) {
    KW_ASSERT(row->type == KW_CONFIG_TABLE && count > 0);
    bool clear = count == 1 && tokens[0].len == 0 && !kw_config_table_keyed(row);
    size_t width = row->shape ? strlen(row->shape) : count;
    if (!clear && count % width != 0)
        return kw_error_explain(KW_EINVALID, why, why_size,
                                "wrong number of arguments: expected %zu per entry, got %zu", width, count);
    char *table = kw_strndup_try(base, clear ? 0 : strlen(base));
    int rc = table ? 0 : KW_ENOMEM;
    for (size_t i = 0; i < count && rc == 0 && !clear; i += width) {
        char *entry, *merged = NULL;
        rc = build_entry(row, tokens + i, width, hooks, &entry, why, why_size);
        if (rc) break;
        rc = merge(row, table, kw_arg_of(entry), &merged, why, why_size);
        kw_free(entry);
        if (rc) break;
        kw_free(table);
        table = merged;
    }
    if (rc) {
        kw_free(table);
        return rc;
    }
    *out = table;
    return 0;
}

int kw_config_table_each(const char *value, int (*entry)(void *ctx, const struct kw_arg *tokens, size_t count),
                         void *ctx) {
    int rc = 0;
    for (struct kw_arg rest = kw_arg_of(value); rc == 0 && rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        struct kw_config_tokens tokens;
        rc = kw_config_tokens_split(&tokens, line.data, line.len);
        if (rc == 0) rc = entry(ctx, tokens.items, tokens.count);
        kw_config_tokens_deinit(&tokens);
    }
    return rc;
}

void kw_config_table_replace(struct kw_config *cfg, const char *name, const char *lines) {
    const struct kw_config_row *row = kw_config_find(cfg, name, strlen(name));
    struct kw_config_text text = {0};
    while (*lines) {
        size_t len = strcspn(lines, " \n");
        kw_config_text_token(&text, lines, len);
        lines += len;
        if (*lines && *++lines) kw_config_text_append(&text, lines - 1, 1);
    }
    struct kw_config_value value = {.text = kw_config_text_take(&text)};
    KW_ASSERT(row && value.text);
    kw_config_value_swap(cfg, row, &value);
    kw_config_value_deinit(row, &value);
}
