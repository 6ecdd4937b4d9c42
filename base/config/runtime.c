/* Reads and changes the settings while the program runs: CONFIG GET, CONFIG SET, SIGHUP, and a hot restart. */
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/config/internal.h"
#include "base/config/removed.h"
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
    char number[KW_CONFIG_NUMBER_SIZE];
    const char *value = kw_config_value_format(row, kw_config_peek(cfg, row), number);
    if (value[0] && kw_config_value_is_secret(row)) value = KW_SECRET_REDACTED;
    char *text = kw_strndup_try(value, strlen(value));
    if (!text) return KW_ENOMEM;
    /* Redis prints client-output-buffer-limit on one line. */
    for (char *at = text; kw_config_value_is_keyed(row) && (at = strchr(at, '\n'));) *at = ' ';
    visit(ctx, row->name, text);
    kw_free(text);
    return 0;
}

int kw_config_runtime_get(const struct kw_config *cfg, const struct kw_arg *patterns, size_t pattern_count,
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
    if (kw_config_removed_reject("CONFIG SET failed", name, err)) return KW_EUNKNOWN;
    const char *suggestion = kw_config_suggest(cfg, name->data, name->len);
    return kw_config_fail(err, KW_EUNKNOWN, "Unknown option or number of arguments for CONFIG SET - '%.*s'%s%s%s",
                          (int)(name->len < 128 ? name->len : 128), name->data, suggestion ? "; did you mean '" : "",
                          suggestion ? suggestion : "", suggestion ? "'?" : "");
}

/* A new value replaces a table, unless the table is keyed. */
static struct kw_config_parser parser_for(const struct kw_config *cfg, const struct kw_config_row *row) {
    const char *base = kw_config_value_is_keyed(row) ? kw_config_peek(cfg, row).text : NULL;
    return (struct kw_config_parser){row, base, .validates = true};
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
    struct kw_config_parser parser = parser_for(cfg, row);
    int rc = kw_config_value_parse_text(&parser, *value);
    if (rc) return reject(err, row, rc, parser.why);
    bool changed = !kw_config_value_equal(parser.value, kw_config_peek(cfg, row));
    changes[at] = (struct change){row, parser.value, .changed = changed};
    return 0;
}

/* An unchanged string must stay where it is: its `apply` does not run, so pointers to it would not be updated. */
static void swap_all(struct kw_config *cfg, struct change *changes, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (changes[i].changed) changes[i].value = kw_config_swap(cfg, changes[i].row, changes[i].value);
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

int kw_config_runtime_set_many(struct kw_config *cfg, const struct kw_arg *args, size_t arg_count,
                               struct kw_config_error *err) {
    size_t count = arg_count / 2;
    if (count == 0 || arg_count % 2 != 0)
        return kw_config_fail(err, KW_EINVALID,
                              "wrong number of arguments for CONFIG SET: expected name and value pairs");
    struct change *changes = kw_calloc(cfg->row_count, sizeof(*changes)); /* stage() rejects duplicates */
    int rc = 0;
    for (size_t i = 0; i < count && rc == 0; i++) rc = stage(cfg, changes, i, &args[2 * i], &args[2 * i + 1], err);
    if (rc == 0) {
        swap_all(cfg, changes, count);
        rc = apply_all(cfg, changes, count, err);
    }
    for (size_t i = 0; i < cfg->row_count && changes[i].row; i++) {
        if (rc == 0) cfg->states[changes[i].row - cfg->rows].given = true;
        kw_config_value_deinit(&changes[i].value);
    }
    kw_free(changes);
    return rc;
}

int kw_config_runtime_set(struct kw_config *cfg, const char *name, const char *value, struct kw_config_error *err) {
    struct kw_arg args[2] = {{name, strlen(name)}, {value, strlen(value)}};
    return kw_config_runtime_set_many(cfg, args, 2, err);
}

/* ---- reloading the file ---- */

/*
 * The file is compared with its previous contents, not with the current
 * settings. Values from CONFIG SET, the metadata service or the environment therefore survive unless their line
 * changed.
 */

/* The changes found in the file, grouped by outcome. */
struct reload {
    struct kw_args args;                             /* pairs for kw_config_runtime_set_many */
    struct kw_str applied, need_restart, overridden; /* names, for the log */
};

/* Loads the main file into a scratch engine, which the caller passes to finish_reading(). */
static int read_file(const struct kw_config *cfg, struct kw_config **fresh, struct kw_config_error *err) {
    *fresh = kw_config_new(cfg->rows, cfg->row_count, NULL);
    (*fresh)->validates = true;
    return kw_config_file_load(*fresh, cfg->path, err);
}

/* Makes `fresh` the baseline of the next reload, or frees it after an error. Returns `rc`. */
static int finish_reading(struct kw_config *cfg, struct kw_config *fresh, int rc) {
    kw_config_free(rc ? fresh : cfg->file);
    if (rc == 0) cfg->file = fresh;
    return rc;
}

int kw_config_runtime_snapshot_file(struct kw_config *cfg, struct kw_config_error *err) {
    KW_ASSERT(cfg->path);
    struct stat info;
    /* A pipe, such as a shell's <(...), cannot be read twice. */
    if (stat(cfg->path, &info) != 0 || !S_ISREG(info.st_mode)) return 0;
    struct kw_config *fresh;
    int rc = read_file(cfg, &fresh, err);
    return finish_reading(cfg, fresh, rc);
}

static void append_name(struct kw_str *names, const char *name) {
    if (names->len) kw_str_append_text(names, ", ");
    kw_str_printf(names, "'%s'", name);
}

static void collect_changes(const struct kw_config *cfg, const struct kw_config *fresh, struct reload *reload) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        struct kw_config_value before = kw_config_peek(cfg->file, row);
        struct kw_config_value after = kw_config_peek(fresh, row), now = kw_config_peek(cfg, row);
        if (kw_config_value_equal(before, after) || kw_config_value_equal(after, now)) continue;
        if (cfg->states[i].overridden) {
            append_name(&reload->overridden, row->name);
        } else if (!(row->flags & KW_CONFIG_MUTABLE)) {
            append_name(&reload->need_restart, row->name);
        } else {
            kw_args_add_text(&reload->args, row->name);
            kw_args_add_text(&reload->args, kw_config_value_format(row, after, (char[KW_CONFIG_NUMBER_SIZE]){0}));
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

void kw_config_runtime_reload(struct kw_config *cfg) {
    struct kw_config *fresh;
    struct kw_config_error err;
    struct reload reload = {0};
    if (!cfg->file) return;
    int rc = read_file(cfg, &fresh, &err);
    if (rc == 0) collect_changes(cfg, fresh, &reload);
    if (reload.args.argc) rc = kw_config_runtime_set_many(cfg, reload.args.argv, reload.args.argc, &err);
    if (finish_reading(cfg, fresh, rc)) {
        kw_log(KW_LOG_WARNING, "Cannot reload %s, so all settings are unchanged: %s", cfg->path, err.text);
    } else {
        log_result(cfg, &reload);
    }
    kw_config_syntax_free_tokens(&reload.args);
    kw_str_deinit(&reload.applied);
    kw_str_deinit(&reload.need_restart);
    kw_str_deinit(&reload.overridden);
}

bool kw_config_runtime_is_repeatable(const struct kw_config *cfg) {
    return !cfg->path || cfg->file;
}

/* Returns the directive's value (borrowed), or NULL if no source has set it or `cfg` is NULL. */
static const char *given_value(const struct kw_config *cfg, size_t index, char buf[KW_CONFIG_NUMBER_SIZE]) {
    if (!cfg || !cfg->states[index].given) return NULL;
    return kw_config_value_format(&cfg->rows[index], kw_config_peek(cfg, &cfg->rows[index]), buf);
}

void kw_config_runtime_each_changed(const struct kw_config *cfg, kw_config_change_fn *visit, void *ctx) {
    struct kw_config *defaults = kw_config_new(cfg->rows, cfg->row_count, NULL);
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        char numbers[2][KW_CONFIG_NUMBER_SIZE];
        const char *value = given_value(cfg, i, numbers[0]), *in_file = given_value(cfg->file, i, numbers[1]);
        if (!value || !(row->flags & KW_CONFIG_MUTABLE)) continue;
        /* A value that was set back to the default must not replace the default of another version. */
        const char *loaded = in_file ? in_file : kw_config_value_format(row, kw_config_peek(defaults, row), numbers[1]);
        if (cfg->states[i].overridden || strcmp(value, loaded) != 0) visit(ctx, row->name, value, in_file);
    }
    kw_config_free(defaults);
}

int kw_config_runtime_restore(struct kw_config *cfg, const struct kw_arg *name, const struct kw_arg *value,
                              const struct kw_arg *in_file, struct kw_config_error *err) {
    const struct kw_config_row *row = kw_config_find(cfg, name->data, name->len);
    if (!row || !(row->flags & KW_CONFIG_MUTABLE)) return 0;
    char number[KW_CONFIG_NUMBER_SIZE];
    const char *line = given_value(cfg->file, (size_t)(row - cfg->rows), number);
    bool line_changed = line && in_file ? !kw_arg_equals(*in_file, line) : line || in_file;
    if (line_changed && !cfg->states[row - cfg->rows].overridden) return 0;
    struct kw_config_parser parser = parser_for(cfg, row);
    int rc = kw_config_value_parse_text(&parser, *value);
    if (rc) return kw_config_fail(err, rc, "'%s': %s", row->name, parser.why);
    kw_config_replace(cfg, row, parser.value);
    cfg->states[row - cfg->rows].given = true;
    return 0;
}
