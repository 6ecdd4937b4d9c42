/* CONFIG GET: returns the settings that match a pattern as text. For a secret, it shows only whether it is set. */
#include <string.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"
#include "base/glob.h"
#include "base/secret.h"

static bool matches_any(const struct kw_config_row *row, const struct kw_arg *patterns, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (kw_glob_match(patterns[i].data, patterns[i].len, row->name, strlen(row->name), true)) return true;
    }
    return false;
}

static int visit_row(const struct kw_config *cfg, const struct kw_config_row *row, kw_config_visit *visit, void *ctx) {
    struct kw_config_value value = kw_config_value_peek(cfg, row);
    if (kw_config_is_secret(row)) {
        visit(ctx, row->name, value.text[0] ? KW_SECRET_REDACTED : "");
        return 0;
    }
    char *text = kw_config_value_format(row, &value);
    if (!text) return KW_ENOMEM;
    visit(ctx, row->name, text);
    kw_free(text);
    return 0;
}

int kw_config_get(const struct kw_config *cfg, const struct kw_arg *patterns, size_t pattern_count,
                  kw_config_visit *visit, void *ctx) {
    int rc = 0;
    for (size_t i = 0; i < cfg->row_count && rc == 0; i++) {
        if (matches_any(&cfg->rows[i], patterns, pattern_count)) rc = visit_row(cfg, &cfg->rows[i], visit, ctx);
    }
    return rc;
}
