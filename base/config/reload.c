/*
 * SIGHUP: puts into effect what has changed in the configuration file. It is compared with what the file said when it
 * was last read, and not with the present settings: so what came by CONFIG SET, from the metadata service or from the
 * environment stays, unless somebody has written something else into the file since.
 */
#include <string.h>
#include <sys/stat.h>

#include "base/alloc.h"
#include "base/config/internal.h"
#include "base/log.h"
#include "base/str.h"

/* What has changed in the file, and what becomes of it. */
struct reload {
    struct kw_arg *args; /* own; name and value, as for kw_config_set_many; the values are own, too */
    size_t arg_count;
    struct kw_str set, later, outvoted; /* names, for the log */
};

static int read_file(const struct kw_config *cfg, const char *path, struct kw_config_scratch *scratch,
                     struct kw_config_error *err) {
    if (kw_config_scratch_init(scratch, cfg)) return kw_config_fail_nomem(err);
    scratch->cfg->checking = cfg->checking;
    int rc = kw_config_load_file(scratch->cfg, path, err);
    if (rc) kw_config_scratch_deinit(scratch);
    return rc;
}

int kw_config_remember_file(struct kw_config *cfg, struct kw_config_error *err) {
    struct stat is;
    /* A pipe, as of a shell's <(...), cannot be read twice. */
    if (stat(cfg->path, &is) != 0 || !S_ISREG(is.st_mode)) return 0;
    return read_file(cfg, cfg->path, &cfg->file, err);
}

static void note(struct kw_str *names, const char *name) {
    if (names->len) kw_str_append_text(names, ", ");
    kw_str_printf(names, "'%s'", name);
}

static void compare(const struct kw_config *cfg, const struct kw_config *fresh, struct reload *reload) {
    for (size_t i = 0; i < cfg->row_count; i++) {
        const struct kw_config_row *row = &cfg->rows[i];
        struct kw_config_value before = kw_config_value_peek(cfg->file.cfg, row);
        struct kw_config_value after = kw_config_value_peek(fresh, row), now = kw_config_value_peek(cfg, row);
        if (kw_config_value_same(row, &before, &after) || kw_config_value_same(row, &after, &now)) continue;
        if (cfg->outvotes[i]) {
            note(&reload->outvoted, row->name);
        } else if (!(row->flags & KW_CONFIG_MUTABLE)) {
            note(&reload->later, row->name);
        } else {
            char *value = kw_config_value_format(row, &after);
            if (!value) value = kw_strdup("");
            reload->args[reload->arg_count++] = (struct kw_arg){row->name, strlen(row->name)};
            reload->args[reload->arg_count++] = (struct kw_arg){value, strlen(value)};
            note(&reload->set, row->name);
        }
    }
}

static void say(const struct kw_config *cfg, const struct reload *reload) {
    if (reload->set.len) kw_log(KW_LOG_NOTICE, "Reloaded %s. Applied changes to %s.", cfg->path, reload->set.data);
    if (reload->later.len) {
        kw_log(KW_LOG_WARNING, "Reloaded %s. Changes to %s require a restart.", cfg->path, reload->later.data);
    }
    if (reload->outvoted.len) {
        kw_log(KW_LOG_WARNING, "Reloaded %s. Changes to %s are overridden by the command line.", cfg->path,
               reload->outvoted.data);
    }
}

static void reload_deinit(struct reload *reload) {
    for (size_t i = 1; i < reload->arg_count; i += 2) {
        explicit_bzero((char *)reload->args[i].data, reload->args[i].len);
        kw_free((char *)reload->args[i].data);
    }
    kw_free(reload->args);
    kw_str_deinit(&reload->set);
    kw_str_deinit(&reload->later);
    kw_str_deinit(&reload->outvoted);
}

void kw_config_reload(struct kw_config *cfg) {
    struct kw_config_scratch fresh = {0};
    struct kw_config_error err;
    struct reload reload = {0};
    if (!cfg->file.cfg) return;
    int rc = read_file(cfg, cfg->path, &fresh, &err);
    if (rc == 0) {
        reload.args = kw_calloc(2 * cfg->row_count, sizeof(*reload.args));
        compare(cfg, fresh.cfg, &reload);
        if (reload.arg_count) rc = kw_config_set_many(cfg, reload.args, reload.arg_count, &err);
    }
    if (rc) {
        kw_log(KW_LOG_WARNING, "Cannot reload %s, so all settings are unchanged: %s", cfg->path, err.text);
        kw_config_scratch_deinit(&fresh);
    } else {
        say(cfg, &reload);
        kw_config_scratch_deinit(&cfg->file);
        cfg->file = fresh;
    }
    reload_deinit(&reload);
}
