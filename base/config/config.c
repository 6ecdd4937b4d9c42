/*
 * The core of the configuration engine: validates the table, sets defaults, stores values, looks up directives, and
 * suggests corrections for misspelled names.
 */
#include "base/config/config.h"

#include <stdarg.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/printable.h"
#include "base/secret.h"

#define NAME_MAX_LEN 63 /* longest name of a directive; also limits the table in edit_distance() */

/* ---- errors ---- */

int kw_config_fail(struct kw_config_error *err, int code, const char *fmt, ...) {
    if (!err) return code;
    char text[sizeof(err->text)];
    va_list args;
    va_start(args, fmt);
    int n = vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    if (n < 0) text[0] = '\0';
    kw_secret_mask_urls(text);
    kw_printable_copy(err->text, sizeof(err->text), kw_arg_of(text));
    return code;
}

/* ---- the fields of the settings ---- */

struct kw_config_value kw_config_peek(const struct kw_config *cfg, const struct kw_config_row *row) {
    if (!cfg->settings) return cfg->states[row - cfg->rows].value;
    const void *field = (char *)cfg->settings + row->offset;
    switch (row->type) {
    case KW_CONFIG_BOOL: return (struct kw_config_value){.number = *(const bool *)field};
    case KW_CONFIG_ENUM: return (struct kw_config_value){.number = *(const int *)field};
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: return (struct kw_config_value){.number = *(const long long *)field};
    default: return (struct kw_config_value){.text = *(char *const *)field};
    }
}

static void store(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_value value) {
    if (!cfg->settings) {
        cfg->states[row - cfg->rows].value = value;
        return;
    }
    void *field = (char *)cfg->settings + row->offset;
    switch (row->type) {
    case KW_CONFIG_BOOL: *(bool *)field = value.number != 0; break;
    case KW_CONFIG_ENUM: *(int *)field = (int)value.number; break;
    case KW_CONFIG_INT:
    case KW_CONFIG_BYTES: *(long long *)field = value.number; break;
    default: *(char **)field = value.text;
    }
}

struct kw_config_value kw_config_swap(struct kw_config *cfg, const struct kw_config_row *row,
                                      struct kw_config_value value) {
    struct kw_config_value old = kw_config_peek(cfg, row);
    store(cfg, row, value);
    return old;
}

void kw_config_replace(struct kw_config *cfg, const struct kw_config_row *row, struct kw_config_value value) {
    struct kw_config_value old = kw_config_swap(cfg, row, value);
    kw_config_value_deinit(&old);
}

/* ---- lifecycle ---- */

static void check_row(const struct kw_config *cfg, const struct kw_config_row *row) {
    size_t len = strlen(row->name);
    KW_ASSERT(len > 0 && len <= NAME_MAX_LEN);
    for (size_t i = 0; i < len; i++) KW_ASSERT(strchr("abcdefghijklmnopqrstuvwxyz0123456789-_", row->name[i]));
    KW_ASSERT(kw_config_find(cfg, row->name, len) == row); /* no name appears twice */
    KW_ASSERT(strcmp(row->name, "include") != 0);
    KW_ASSERT(row->help && row->value && row->min <= row->max);
    bool needs_names = row->type == KW_CONFIG_ENUM || (row->shape && strchr(row->shape, 'e'));
    KW_ASSERT(!needs_names || row->names);
    KW_ASSERT(!row->shape || (row->type == KW_CONFIG_TABLE && row->shape[0] != '\0'));
}

struct kw_config *kw_config_new(const struct kw_config_row *rows, size_t row_count, void *settings) {
    struct kw_config *cfg = kw_calloc(1, sizeof(*cfg) + row_count * sizeof(cfg->states[0]));
    *cfg = (struct kw_config){rows, row_count, settings, .validates = settings != NULL};
    for (const struct kw_config_row *row = rows; row < rows + row_count; row++) {
        check_row(cfg, row);
        struct kw_config_parser parser = {row, .validates = cfg->validates};
        int rc = kw_config_value_parse_text(&parser, kw_arg_of(row->value));
        if (rc) fprintf(stderr, "Invalid default value for '%s': %s\n", row->name, parser.why);
        KW_ASSERT(rc == 0);
        store(cfg, row, parser.value);
    }
    return cfg;
}

void kw_config_free(struct kw_config *cfg) {
    if (!cfg) return;
    for (const struct kw_config_row *row = cfg->rows; row < cfg->rows + cfg->row_count; row++) {
        if (kw_config_peek(cfg, row).text) kw_config_replace(cfg, row, (struct kw_config_value){0});
    }
    kw_config_free(cfg->file);
    kw_free(cfg->path);
    kw_free(cfg);
}

void kw_config_bind(struct kw_config *cfg, void *apply_ctx) {
    cfg->ctx = apply_ctx;
}

const char *kw_config_path(const struct kw_config *cfg) {
    return cfg->path;
}

/* ---- names ---- */

const struct kw_config_row *kw_config_find(const struct kw_config *cfg, const char *name, size_t len) {
    const struct kw_arg wanted = {name, len};
    for (const struct kw_config_row *row = cfg->rows; row < cfg->rows + cfg->row_count; row++) {
        if (kw_arg_is(&wanted, row->name)) return row;
    }
    return NULL;
}

bool kw_config_is_given(const struct kw_config *cfg, const char *name) {
    const struct kw_config_row *row = kw_config_find(cfg, name, strlen(name));
    KW_ASSERT(row);
    return cfg->states[row - cfg->rows].given;
}

/* Returns the optimal string alignment distance: insertions, deletions, substitutions and adjacent transpositions. */
static int edit_distance(const char *a, int a_len, const char *b, int b_len) {
    KW_ASSERT(b_len <= NAME_MAX_LEN);
    int row[3][NAME_MAX_LEN + 1];
    for (int j = 0; j <= b_len; j++) row[0][j] = j;
    for (int i = 1; i <= a_len; i++) {
        int *current = row[i % 3], *previous = row[(i + 2) % 3], *previous2 = row[(i + 1) % 3];
        current[0] = i;
        for (int j = 1; j <= b_len; j++) {
            int cost = strncasecmp(&a[i - 1], &b[j - 1], 1) != 0;
            current[j] = MIN(MIN(previous[j] + 1, current[j - 1] + 1), previous[j - 1] + cost);
            bool swapped = i > 1 && j > 1 && strncasecmp(&a[i - 1], &b[j - 2], 1) == 0 &&
                           strncasecmp(&a[i - 2], &b[j - 1], 1) == 0;
            if (swapped) current[j] = MIN(current[j], previous2[j - 2] + 1);
        }
    }
    return row[a_len % 3][b_len];
}

const char *kw_config_suggest(const struct kw_config *cfg, const char *name, size_t len) {
    if (len == 0 || len > NAME_MAX_LEN) return NULL;
    const char *nearest = NULL;
    int best = MIN((int)len / 3 + 1, 4); /* suggest only names closer than this */
    for (size_t i = 0; i < cfg->row_count; i++) {
        const char *known = cfg->rows[i].name;
        int distance = edit_distance(name, (int)len, known, (int)strlen(known));
        if (distance >= best) continue;
        best = distance;
        nearest = known;
    }
    return nearest;
}
