/*
 * The core of the configuration engine: validates the table, sets defaults, creates scratch engines, looks up
 * directives, and suggests corrections for misspelled names. The only possible failure is running out of memory.
 */
#include "base/config/config.h"

#include <stdarg.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"
#include "base/secret.h"

#define NAME_MAX_LEN 63 /* longest name of a directive; also limits the table in edit_distance() */

/* ---- errors ---- */

int kw_config_fail(struct kw_config_error *err, int code, const char *fmt, ...) {
    if (!err) return code;
    va_list args;
    va_start(args, fmt);
    int n = vsnprintf(err->text, sizeof(err->text), fmt, args);
    va_end(args);
    if (n < 0) err->text[0] = '\0';
    kw_secret_mask_urls(err->text);
    for (char *c = err->text; *c; c++) {
        if ((unsigned char)*c < ' ' || *c == 0x7f) *c = '?';
    }
    return code;
}

int kw_config_fail_nomem(struct kw_config_error *err) {
    return kw_config_fail(err, KW_ENOMEM, "%s", kw_error_text(KW_ENOMEM));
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

static int set_default(struct kw_config *cfg, const struct kw_config_row *row) {
    char why[KW_CONFIG_WHY_MAX];
    struct kw_config_value value;
    /* Only a default may leave a keyed table empty. */
    int rc;
    if (row->type == KW_CONFIG_TABLE && row->value[0] == '\0') {
        value = (struct kw_config_value){.text = kw_strndup_try("", 0)};
        rc = value.text ? 0 : KW_ENOMEM;
    } else {
        rc = kw_config_value_parse_text(row, row->value, strlen(row->value), "", !cfg->checking, &value, why,
                                        sizeof(why));
    }
    if (rc == KW_ENOMEM) return rc;
    if (rc) fprintf(stderr, "Invalid default value for '%s': %s\n", row->name, why);
    KW_ASSERT(rc == 0);
    kw_config_value_swap(cfg, row, &value); /* the field was zero, so there is no old value to free */
    return 0;
}

/* Like kw_config_new, but returns NULL if out of memory. `checking` skips the `validate` hooks. */
static struct kw_config *new_try(const struct kw_config_row *rows, size_t row_count, void *settings, bool checking) {
    struct kw_config *cfg = kw_calloc_try(1, sizeof(*cfg));
    if (!cfg) return NULL;
    cfg->given = kw_calloc_try(row_count, sizeof(*cfg->given));
    cfg->overridden = kw_calloc_try(row_count, sizeof(*cfg->overridden));
    int rc = cfg->given && cfg->overridden ? 0 : KW_ENOMEM;
    cfg->rows = rows;
    cfg->settings = settings;
    cfg->checking = checking;
    for (size_t i = 0; i < row_count && rc == 0; i++) {
        cfg->row_count = i + 1; /* kw_config_free visits this many rows */
        check_row(cfg, &rows[i]);
        memset((char *)settings + rows[i].offset, 0, kw_config_field_size(&rows[i]));
        rc = set_default(cfg, &rows[i]);
    }
    if (rc == 0) return cfg;
    kw_config_free(cfg);
    return NULL;
}

struct kw_config *kw_config_new(const struct kw_config_row *rows, size_t row_count, void *settings) {
    struct kw_config *cfg = new_try(rows, row_count, settings, false);
    KW_ASSERT(cfg); /* we control these sizes, so out of memory is fatal */
    return cfg;
}

void kw_config_free(struct kw_config *cfg) {
    if (!cfg) return;
    for (size_t i = 0; i < cfg->row_count; i++) {
        if (!kw_config_is_text(&cfg->rows[i])) continue;
        struct kw_config_value none = {0};
        kw_config_value_swap(cfg, &cfg->rows[i], &none);
        kw_config_value_deinit(&cfg->rows[i], &none);
    }
    kw_config_scratch_deinit(&cfg->file);
    kw_free(cfg->given);
    kw_free(cfg->overridden);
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

const char *kw_config_short_name(const struct kw_config_row *row) {
    return row->flags & KW_CONFIG_SHORT_NAME ? strchr(row->name, '-') + 1 : NULL;
}

static bool is_name(const char *known, const char *name, size_t len) {
    return known && strlen(known) == len && strncasecmp(known, name, len) == 0;
}

const struct kw_config_row *kw_config_find(const struct kw_config *cfg, const char *name, size_t len) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        if (is_name(row->name, name, len) || is_name(kw_config_short_name(row), name, len)) return row;
    }
    return NULL;
}

bool kw_config_is_given(const struct kw_config *cfg, const char *name) {
    const struct kw_config_row *row = kw_config_find(cfg, name, strlen(name));
    KW_ASSERT(row);
    return cfg->given[row - cfg->rows];
}

static int min_int(int a, int b) {
    return a < b ? a : b;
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
            current[j] = min_int(min_int(previous[j] + 1, current[j - 1] + 1), previous[j - 1] + cost);
            bool swapped = i > 1 && j > 1 && strncasecmp(&a[i - 1], &b[j - 2], 1) == 0 &&
                           strncasecmp(&a[i - 2], &b[j - 1], 1) == 0;
            if (swapped) current[j] = min_int(current[j], previous2[j - 2] + 1);
        }
    }
    return row[a_len % 3][b_len];
}

const char *kw_config_suggest(const struct kw_config *cfg, const char *name, size_t len) {
    if (len == 0 || len > NAME_MAX_LEN) return NULL;
    const char *nearest = NULL;
    int best = min_int((int)len / 3 + 1, 4); /* suggest only names closer than this */
    for (size_t i = 0; i < cfg->row_count; i++) {
        const char *known = cfg->rows[i].name;
        int distance = edit_distance(name, (int)len, known, (int)strlen(known));
        if (distance >= best) continue;
        best = distance;
        nearest = known;
    }
    return nearest;
}

/* ---- scratch engines, which evaluate a file or string without changing the live settings ---- */

int kw_config_scratch_init(struct kw_config_scratch *scratch, const struct kw_config *like) {
    size_t size = 0;
    for (size_t i = 0; i < like->row_count; i++) {
        size_t end = like->rows[i].offset + kw_config_field_size(&like->rows[i]);
        if (end > size) size = end;
    }
    *scratch = (struct kw_config_scratch){.settings = kw_calloc_try(1, size)};
    if (!scratch->settings) return KW_ENOMEM;
    scratch->cfg = new_try(like->rows, like->row_count, scratch->settings, true);
    if (scratch->cfg) return 0;
    kw_free(scratch->settings);
    scratch->settings = NULL;
    return KW_ENOMEM;
}

void kw_config_scratch_deinit(struct kw_config_scratch *scratch) {
    kw_config_free(scratch->cfg);
    kw_free(scratch->settings);
    *scratch = (struct kw_config_scratch){0};
}
