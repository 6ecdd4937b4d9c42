/* Reads and changes the settings while the program runs: CONFIG GET, CONFIG SET, SIGHUP, and a hot restart. */
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/error.h"
#include "base/glob.h"
#include "base/log.h"
#include "base/secret.h"
#include "base/str.h"

/* ---- CONFIG GET ---- */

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

/* ---- CONFIG SET ---- */

/*
 * A change is a transaction. All values are parsed, validated and swapped into the settings, and then each `apply`
 * hook runs once. If a hook fails, the old values are swapped back and the earlier hooks rerun in reverse order. The
 * change list owns the new values before the swap and the old ones after it.
 */

struct change {
    const struct kw_config_row *row;
    struct kw_config_value value; /* the new value; after the swap the old one */
    bool changed;                 /* the new value differs from the old one */
    bool applied;                 /* the `apply` of this row has run */
};

static int reject(struct kw_config_error *err, const struct kw_config_row *row, int rc, const char *why) {
    return kw_config_fail(err, rc, "CONFIG SET failed (possibly related to argument '%s') - %s", row->name, why);
}

static int reject_unknown(const struct kw_config *cfg, const struct kw_arg *name, struct kw_config_error *err) {
    const char *suggestion = kw_config_suggest(cfg, name->data, name->len);
    return kw_config_fail(err, KW_EUNKNOWN, "Unknown option or number of arguments for CONFIG SET - '%.*s'%s%s%s",
                          (int)(name->len < 128 ? name->len : 128), name->data, suggestion ? "; did you mean '" : "",
                          suggestion ? suggestion : "", suggestion ? "'?" : "");
}

/* Parses a name and value into changes[at]. Earlier changes are already staged. */
static int stage(struct kw_config *cfg, struct change *changes, size_t at, const struct kw_arg *name,
                 const struct kw_arg *value, struct kw_config_error *err) {
    const struct kw_config_row *row = kw_config_find(cfg, name->data, name->len);
    if (!row) return reject_unknown(cfg, name, err);
    if (!(row->flags & KW_CONFIG_MUTABLE)) {
        return reject(err, row, KW_EINVALID, "can't set immutable config: changing it requires a restart");
    }
    for (size_t i = 0; i < at; i++) {
        if (changes[i].row == row) return reject(err, row, KW_EINVALID, "duplicate parameter");
    }
    char why[KW_CONFIG_WHY_MAX];
    struct kw_config_value now = kw_config_value_peek(cfg, row);
    bool merges = row->type == KW_CONFIG_TABLE && kw_config_table_keyed(row);
    int rc = kw_config_value_parse_text(row, value->data, value->len, merges ? now.text : "", true, &changes[at].value,
                                        why, sizeof(why));
    if (rc) return reject(err, row, rc, why);
    changes[at].row = row;
    changes[at].changed = !kw_config_value_equal(row, &changes[at].value, &now);
    return 0;
}

/* An unchanged string must stay where it is: its `apply` does not run, so pointers to it would not be updated. */
static void swap_all(struct kw_config *cfg, struct change *changes, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (changes[i].changed) kw_config_value_swap(cfg, changes[i].row, &changes[i].value);
    }
}

static bool hook_ran(const struct change *changes, size_t count, const struct kw_config_row *row) {
    for (size_t i = 0; i < count; i++) {
        if (changes[i].applied && changes[i].row->apply == row->apply) return true;
    }
    return false;
}

/* Restores the old values and reruns the hooks of the first `tried` changes. Returns the number that failed. */
static size_t roll_back(struct kw_config *cfg, struct change *changes, size_t count, size_t tried) {
    KW_ASSERT(tried <= count);
    char why[KW_CONFIG_WHY_MAX];
    size_t failures = 0;
    swap_all(cfg, changes, count);
    for (size_t i = tried; i-- > 0;) {
        if (!changes[i].applied) continue;
        KW_ASSERT(changes[i].row->apply);
        if (changes[i].row->apply(cfg->ctx, why, sizeof(why)) != 0) failures++;
    }
    return failures;
}

static int apply_all(struct kw_config *cfg, struct change *changes, size_t count, struct kw_config_error *err) {
    for (size_t i = 0; i < count; i++) {
        const struct kw_config_row *row = changes[i].row;
        bool due = changes[i].changed || (row->flags & KW_CONFIG_VOLATILE);
        if (!row->apply || !due || hook_ran(changes, i, row)) continue;
        char why[KW_CONFIG_WHY_MAX] = "the value could not be applied";
        int rc = row->apply(cfg->ctx, why, sizeof(why));
        if (rc) {
            size_t failures = roll_back(cfg, changes, count, i);
            size_t used = strlen(why);
            if (failures)
                snprintf(why + used, sizeof(why) - used, " (previous values that could not be restored: %zu)",
                         failures);
            return reject(err, row, rc, why);
        }
        changes[i].applied = true;
    }
    return 0;
}

int kw_config_set_many(struct kw_config *cfg, const struct kw_arg *args, size_t arg_count,
                       struct kw_config_error *err) {
    size_t count = arg_count / 2, staged = 0;
    if (count == 0 || arg_count % 2 != 0)
        return kw_config_fail(err, KW_EINVALID,
                              "wrong number of arguments for CONFIG SET: expected name and value pairs");
    struct change *changes = kw_calloc_try(count, sizeof(*changes));
    if (!changes) return kw_config_fail_nomem(err);
    int rc = 0;
    for (; staged < count && rc == 0; staged++) {
        rc = stage(cfg, changes, staged, &args[2 * staged], &args[2 * staged + 1], err);
    }
    if (rc == 0) {
        swap_all(cfg, changes, count);
        rc = apply_all(cfg, changes, count, err);
    }
    for (size_t i = 0; i < staged; i++) {
        if (!changes[i].row) continue; /* the rejected change */
        if (rc == 0) cfg->given[changes[i].row - cfg->rows] = true;
        kw_config_value_deinit(changes[i].row, &changes[i].value);
    }
    kw_free(changes);
    return rc;
}

int kw_config_set(struct kw_config *cfg, const char *name, const char *value, struct kw_config_error *err) {
    struct kw_arg args[2] = {{name, strlen(name)}, {value, strlen(value)}};
    return kw_config_set_many(cfg, args, 2, err);
}

/* ---- reloading the file ---- */

/*
 * The file is compared with its previous contents, not with the current
 * settings. Values from CONFIG SET, the metadata service or the environment therefore survive unless their line
 * changed.
 */

/* The changes found in the file, grouped by outcome. */
struct reload {
    struct kw_arg *args; /* owned, including the values; pairs for kw_config_set_many */
    size_t arg_count;
    struct kw_str applied, need_restart, overridden; /* names, for the log */
};

static int read_file(const struct kw_config *cfg, const char *path, struct kw_config_scratch *scratch,
                     struct kw_config_error *err) {
    if (kw_config_scratch_init(scratch, cfg)) return kw_config_fail_nomem(err);
    scratch->cfg->checking = cfg->checking;
    int rc = kw_config_load_file(scratch->cfg, path, err);
    if (rc) kw_config_scratch_deinit(scratch);
    return rc;
}

int kw_config_snapshot_file(struct kw_config *cfg, struct kw_config_error *err) {
    KW_ASSERT(cfg->path);
    struct stat info;
    /* A pipe, such as a shell's <(...), cannot be read twice. */
    if (stat(cfg->path, &info) != 0 || !S_ISREG(info.st_mode)) return 0;
    struct kw_config_scratch fresh = {0};
    int rc = read_file(cfg, cfg->path, &fresh, err);
    if (rc) return rc;
    kw_config_scratch_deinit(&cfg->file);
    cfg->file = fresh;
    return 0;
}

static void append_name(struct kw_str *names, const char *name) {
    if (names->len) kw_str_append_text(names, ", ");
    kw_str_printf(names, "'%s'", name);
}

static void collect_changes(const struct kw_config *cfg, const struct kw_config *fresh, struct reload *reload) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        struct kw_config_value before = kw_config_value_peek(cfg->file.cfg, row);
        struct kw_config_value after = kw_config_value_peek(fresh, row), now = kw_config_value_peek(cfg, row);
        if (kw_config_value_equal(row, &before, &after) || kw_config_value_equal(row, &after, &now)) continue;
        if (cfg->overridden[i]) {
            append_name(&reload->overridden, row->name);
        } else if (!(row->flags & KW_CONFIG_MUTABLE)) {
            append_name(&reload->need_restart, row->name);
        } else {
            char *value = kw_config_value_format(row, &after);
            if (!value) value = kw_strdup("");
            reload->args[reload->arg_count++] = (struct kw_arg){row->name, strlen(row->name)};
            reload->args[reload->arg_count++] = (struct kw_arg){value, strlen(value)};
            append_name(&reload->applied, row->name);
        }
    }
}

static void log_result(const struct kw_config *cfg, const struct reload *reload) {
    if (reload->applied.len)
        kw_log(KW_LOG_NOTICE, "Reloaded %s. Applied changes to %s.", cfg->path, reload->applied.data);
    if (reload->need_restart.len) {
        kw_log(KW_LOG_WARNING, "Reloaded %s. Changes to %s require a restart.", cfg->path, reload->need_restart.data);
    }
    if (reload->overridden.len) {
        kw_log(KW_LOG_WARNING, "Reloaded %s. Changes to %s are overridden by the command line.", cfg->path,
               reload->overridden.data);
    }
}

static void reload_deinit(struct reload *reload) {
    for (size_t i = 1; i < reload->arg_count; i += 2) {
        explicit_bzero((char *)reload->args[i].data, reload->args[i].len);
        kw_free((char *)reload->args[i].data);
    }
    kw_free(reload->args);
    kw_str_deinit(&reload->applied);
    kw_str_deinit(&reload->need_restart);
    kw_str_deinit(&reload->overridden);
}

void kw_config_reload(struct kw_config *cfg) {
    struct kw_config_scratch fresh = {0};
    struct kw_config_error err;
    struct reload reload = {0};
    if (!cfg->file.cfg) return;
    int rc = read_file(cfg, cfg->path, &fresh, &err);
    if (rc == 0) {
        reload.args = kw_calloc(2 * cfg->row_count, sizeof(*reload.args));
        collect_changes(cfg, fresh.cfg, &reload);
        if (reload.arg_count) rc = kw_config_set_many(cfg, reload.args, reload.arg_count, &err);
    }
    if (rc) {
        kw_log(KW_LOG_WARNING, "Cannot reload %s, so all settings are unchanged: %s", cfg->path, err.text);
        kw_config_scratch_deinit(&fresh);
    } else {
        log_result(cfg, &reload);
        kw_config_scratch_deinit(&cfg->file);
        cfg->file = fresh;
    }
    reload_deinit(&reload);
}

bool kw_config_is_repeatable(const struct kw_config *cfg) {
    return !cfg->path || cfg->file.cfg;
}

/* Returns the directive's value in the file, or NULL if it has no line. The caller calls free_value(). */
static char *value_in_file(const struct kw_config *cfg, const struct kw_config_row *row) {
    if (!cfg->file.cfg || !cfg->file.cfg->given[row - cfg->rows]) return NULL;
    struct kw_config_value in_file = kw_config_value_peek(cfg->file.cfg, row);
    char *value = kw_config_value_format(row, &in_file);
    KW_ASSERT(value);
    return value;
}

static void free_value(char *value) {
    if (value) explicit_bzero(value, strlen(value));
    kw_free(value);
}

void kw_config_each_changed(const struct kw_config *cfg, kw_config_change_fn *visit, void *ctx) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        struct kw_config_value now = kw_config_value_peek(cfg, row);
        if (!(row->flags & KW_CONFIG_MUTABLE) || !cfg->given[i]) continue;
        char *value = kw_config_value_format(row, &now), *in_file = value_in_file(cfg, row);
        KW_ASSERT(value); /* a secret must not be skipped silently */
        if (cfg->overridden[i] || !in_file || strcmp(value, in_file) != 0) visit(ctx, row->name, value, in_file);
        free_value(value);
        free_value(in_file);
    }
}

static bool has_line_changed(const struct kw_config *cfg, const struct kw_config_row *row,
                             const struct kw_arg *before) {
    char *now = value_in_file(cfg, row);
    bool changed = now && before ? !kw_arg_equals(*before, now) : now || before;
    free_value(now);
    return changed;
}

int kw_config_restore(struct kw_config *cfg, const struct kw_arg *name, const struct kw_arg *value,
                      const struct kw_arg *in_file, struct kw_config_error *err) {
    const struct kw_config_row *row = kw_config_find(cfg, name->data, name->len);
    struct kw_config_value parsed = {0};
    char why[KW_CONFIG_WHY_MAX];
    if (!row || !(row->flags & KW_CONFIG_MUTABLE)) return 0;
    if (!cfg->overridden[row - cfg->rows] && has_line_changed(cfg, row, in_file)) return 0;
    bool merges = row->type == KW_CONFIG_TABLE && kw_config_table_keyed(row);
    const char *base = merges ? kw_config_value_peek(cfg, row).text : "";
    int rc = kw_config_value_parse_text(row, value->data, value->len, base, true, &parsed, why, sizeof(why));
    if (rc) return kw_config_fail(err, rc, "'%s': %s", row->name, why);
    kw_config_value_swap(cfg, row, &parsed);
    kw_config_value_deinit(row, &parsed);
    cfg->given[row - cfg->rows] = true;
    return 0;
}
